# The service of notes.py, with one connection in WAL mode, as Rails sets it up.
require "sqlite3"
require "webrick"

db = SQLite3::Database.new(ARGV[0])
db.busy_timeout = 5000
db.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; CREATE TABLE IF NOT EXISTS note (text)")
lock = Mutex.new
server = WEBrick::HTTPServer.new(BindAddress: "127.0.0.1", Port: ARGV[1].to_i, ServerName: "localhost", AccessLog: [])
server.mount_proc("/") do |request, response|
  lock.synchronize do
    if request.request_method == "POST"
      db.execute("INSERT INTO note VALUES (?)", [request.path[1..]])
    else
      response.body = db.execute("SELECT text FROM note").join("\n")
    end
  end
end
server.start
