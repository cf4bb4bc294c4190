// The service of notes.py. A third argument names the driver. node:sqlite has no busy timeout by default.
import { createServer } from "node:http"

const [file, port, name] = process.argv.slice(2)
const driver = await import(name)
const db = new (driver.DatabaseSync ?? driver.default)(file)
if (name === "better-sqlite3") db.pragma("journal_mode = WAL")
db.exec("CREATE TABLE IF NOT EXISTS note (text)")
const insert = db.prepare("INSERT INTO note VALUES (?)")
const select = db.prepare("SELECT text FROM note")

createServer((request, response) => {
  if (request.method === "POST") insert.run(request.url.slice(1))
  else response.write(select.all().map((row) => row.text).join("\n"))
  response.end()
}).listen(Number(port), "127.0.0.1")
