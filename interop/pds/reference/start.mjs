// The reference PDS, on loopback and connected only to the test network.

import { randomBytes } from "node:crypto"
import { once } from "node:events"
import { createServer } from "node:http"
import { PDS } from "@atproto/pds"
import { APPVIEW } from "../network.mjs"

export async function startReference(network, dataDirectory, adminPassword, settings = {}) {
  const listener = createServer().listen(0, "127.0.0.1")
  await once(listener, "listening")
  const { port } = listener.address()
  const pds = await PDS.fromEnv({
    port,
    dataDirectory,
    adminPassword,
    devMode: true,
    inviteRequired: false,
    blobstoreDiskLocation: `${dataDirectory}/blobs`,
    jwtSecret: randomBytes(16).toString("hex"),
    plcRotationKeyK256PrivateKeyHex: randomBytes(32).toString("hex"),
    enableDidDocWithSession: true,
    // It takes a host name here, not an IP address.
    didPlcUrl: network.plc.replace("127.0.0.1", "localhost"),
    bskyAppViewUrl: network.appview,
    bskyAppViewDid: APPVIEW,
    crawlers: [network.relay],
    ...settings,
  })
  // It has no setting for the listen address.
  const listen = pds.app.listen.bind(pds.app)
  pds.app.listen = () => listen(port, "127.0.0.1")
  await once(listener.close(), "close")
  await pds.start()
  return `http://127.0.0.1:${port}`
}
