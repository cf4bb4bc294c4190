# Sends, receives and deletes messages with version 1 of the AWS SDK for Ruby.

require "aws-sdk-v1"

endpoint = URI(ENV.fetch("AWS_ENDPOINT_URL"))
sqs = AWS::SQS.new(
  sqs_endpoint: endpoint.host, sqs_port: endpoint.port, use_ssl: false,
  access_key_id: ENV.fetch("AWS_ACCESS_KEY_ID"), secret_access_key: ENV.fetch("AWS_SECRET_ACCESS_KEY")
)
queue = sqs.queues.create("ruby", visibility_timeout: 60)
queue.send_message("<a & é>")
queue.batch_send("b", "c")
messages = queue.receive_messages(limit: 10, attributes: [:all])
queue.batch_delete(messages)
left = queue.visible_messages + queue.invisible_messages
begin
  sqs.queues.named("absent")
rescue AWS::SQS::Errors::NonExistentQueue
  puts "#{messages.map(&:body).join(",")}; #{left} left; missing"
end
