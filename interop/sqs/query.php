<?php
// Sends, receives and deletes messages with Symfony Messenger's SQS transport, which also creates the queues.

require 'Symfony/Component/Messenger/Bridge/AmazonSqs/autoload.php';

use Symfony\Component\Messenger\Bridge\AmazonSqs\Transport\Connection;

$server = str_replace('http://', 'sqs://', getenv('AWS_ENDPOINT_URL'));
$options = ['access_key' => getenv('AWS_ACCESS_KEY_ID'), 'secret_key' => getenv('AWS_SECRET_ACCESS_KEY')];
foreach (['symfony', 'symfony.fifo'] as $name) {
    $connection = Connection::fromDsn("$server/$name?sslmode=disable", $options);
    $connection->send('<a & é>', ['type' => 'job']);
    do {
        $message = $connection->get();
    } while ($message === null);
    $connection->delete($message['id']);
    echo "$name: {$message['body']} {$message['headers']['type']}, {$connection->getMessageCount()} left\n";
}
