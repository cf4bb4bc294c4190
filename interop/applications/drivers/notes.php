<?php
// The service of notes.py. Each request opens the file, in one of several processes.
$db = new PDO("sqlite:" . getenv("DATABASE"));
$db->exec("CREATE TABLE IF NOT EXISTS note (text)");
if ($_SERVER["REQUEST_METHOD"] === "POST") {
    $db->prepare("INSERT INTO note VALUES (?)")->execute([substr($_SERVER["REQUEST_URI"], 1)]);
} else {
    echo implode("\n", $db->query("SELECT text FROM note")->fetchAll(PDO::FETCH_COLUMN));
}
