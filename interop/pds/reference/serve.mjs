// Runs the reference PDS on loopback, with the settings in its environment.

import dns from "node:dns"
import { PDS } from "@atproto/pds"

// Every name leads to this machine.
const { lookup } = dns
dns.lookup = (_name, ...rest) => lookup("127.0.0.1", ...rest)

const pds = await PDS.fromEnv()
// It has no setting for the listen address.
const listen = pds.app.listen.bind(pds.app)
pds.app.listen = (port) => listen(port, "127.0.0.1")
await pds.start()
console.log("ready")
