// A person manages an account on the /account page in Chromium.

import assert from "node:assert/strict"
import { readFileSync } from "node:fs"
import { after, test } from "node:test"
import { chromium } from "playwright-core"
import { Account, PASSWORD, World } from "./world.mjs"

const world = await World.start()
// Chromium resolves no name but the test's own.
const args = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost"]
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args })
after(() => Promise.all([browser.close(), world.server.finish()]))

/** Fills in fields by their labels and presses a button. Returns the next page's notice or error. */
async function submit(page, button, fields = {}) {
  for (const [label, value] of Object.entries(fields)) await page.getByLabel(label).fill(value)
  await Promise.all([page.waitForEvent("load"), page.getByRole("button", { name: button }).first().click()])
  return (await page.locator("[role=status], [role=alert]").allInnerTexts()).join()
}

async function logIn({ handle }) {
  const page = await browser.newPage({ viewport: { width: 375, height: 700 } })
  await page.goto(`${world.url}/account`)
  await submit(page, "Log in", { "Handle or email": handle, "Account password": PASSWORD })
  return page
}

test("sessions, app passwords, the password and the download", async () => {
  const alice = await world.signUp("alice")
  await alice.post("repo.createRecord", { repo: alice.did, collection: "com.example.note", record: { text: "hello" } })
  await alice.post("server.deactivateAccount", {})
  const page = await logIn(alice)
  const [download] = await Promise.all([page.waitForEvent("download"), page.getByRole("button", { name: "Download" }).click()])
  assert.equal(download.suggestedFilename(), "alice.localhost.car")
  assert.deepEqual(readFileSync(await download.path()), await alice.get("sync.getRepo", { did: alice.did }))
  await alice.post("server.activateAccount")

  await submit(page, "Revoke")
  await assert.rejects(alice.get("server.getSession"), /ExpiredToken/)
  const name = '"><b>bot'
  const secret = (await submit(page, "Create app password", { Name: name })).split(" ").at(-1)
  const bot = await Account.logIn(world.url, alice.did, secret)
  assert.match(await submit(page, "Create app password", { Name: name }), /already exists/)
  assert.equal(await page.innerText("#app-passwords code"), name)
  assert.equal(await page.evaluate("document.documentElement.scrollWidth"), 375)
  await submit(page, "End all sessions")
  await assert.rejects(bot.get("server.getSession"), /ExpiredToken/)
  await submit(page, "Delete")
  await assert.rejects(Account.logIn(world.url, alice.did, secret), /AuthenticationRequired/)

  const otherTab = await logIn(alice)
  const change = (current) => submit(page, "Change password", { "Current password": current, "New password": "a newer password" })
  assert.match(await change("a wrong password"), /Invalid/)
  assert.match(await change(PASSWORD), /is changed/)
  await Account.logIn(world.url, alice.did, "a newer password")
  assert.match(await submit(otherTab, "Email me a code"), /expired/)
  assert.match(await submit(page, "Email me a code"), /was sent/)
})

test("the address and two-factor login", async () => {
  const [bob, email] = [await world.signUp("bob"), "bob@owner.test"]
  const first = await logIn(bob)
  await submit(first, "Email me a code")
  await submit(first, "Confirm address", { "Confirmation code": await world.code(email) })
  await submit(first, "Turn on")

  const page = await logIn(bob)
  assert.match(await submit(page, "Log in", { "Login code": "AAAAA-AAAAA" }), /invalid/)
  await submit(page, "Log in", { "Login code": await world.code(email) })
  await submit(page, "Email me a code")
  assert.match(await submit(page, "Turn off", { "Code to turn it off": await world.code(email) }), /is off/)
  assert.match(await submit(page, "Turn on"), /is on/)
  assert.equal((await world.cli(["account", "disable-2fa", email])).status, 0)
  await Account.logIn(world.url, email)

  await submit(page, "Email me a code")
  await submit(page, "Change address", { "New address": "robert@owner.test", "Code for the change": await world.code(email) })
  assert.equal((await bob.get("server.getSession")).email, "robert@owner.test")
})

test("a forgotten password", async () => {
  const carol = await world.signUp("carol")
  const page = await browser.newPage()
  await page.goto(`${world.url}/account`)
  await page.getByRole("link", { name: "Forgot your password?" }).click()
  await page.waitForURL(/reset-password/)
  const request = (address) => submit(page, "Email me a code", { "Email address": address })
  assert.equal(await request("unknown@owner.test"), await request("carol@owner.test"))
  const reset = (code) => submit(page, "Set password", { "Reset code": code, "New password": "a newer password" })
  assert.match(await reset("AAAAA-AAAAA"), /invalid/)
  assert.match(await reset(await world.code("carol@owner.test")), /is changed/)
  await Account.logIn(world.url, carol.did, "a newer password")
})

test("reactivation, the handle, logging out and deletion", async () => {
  const dave = await world.signUp("dave")
  await dave.post("server.deactivateAccount", {})
  const page = await logIn(dave)
  assert.match(await submit(page, "Reactivate account"), /is active/)
  assert.match(await submit(page, "Change handle", { "New handle": "admin.localhost" }), /Reserved/)
  assert.match(await submit(page, "Change handle", { "New handle": "david.localhost" }), /is changed/)
  assert.deepEqual((await world.document(dave.did)).alsoKnownAs, ["at://david.localhost"])

  const body = new URLSearchParams({ ticket: await page.locator("[name=ticket]").first().inputValue() })
  const replay = async () => (await fetch(`${world.url}/account`, { method: "POST", body })).status
  assert.equal(await replay(), 200)
  assert.match(await submit(page, "Log out"), /logged out/)
  assert.equal(await replay(), 403)

  await submit(page, "Log in", { "Handle or email": "david.localhost", "Account password": PASSWORD })
  await submit(page, "Request deletion code")
  const code = await world.code("dave@owner.test")
  const erase = (code, password) => submit(page, "Delete account", { "Deletion code": code, "Your password": password })
  assert.match(await erase(code, "a wrong password"), /Invalid/)
  assert.match(await erase("AAAAA-AAAAA", PASSWORD), /invalid/)
  assert.match(await erase(code, PASSWORD), /is deleted/)
  assert.equal((await dave.get("sync.getRepoStatus", { did: dave.did })).status, "deleted")
})
