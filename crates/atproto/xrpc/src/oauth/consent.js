// A second submission cancels the return to the app, which may have redeemed its code by then.
// A later one is let through, because the first response may be lost.
const REPEAT_MS = 5000
/** @type {SubmitEvent | undefined} */
let last
globalThis.document.addEventListener("submit", (event) => {
  if (last && last.submitter === event.submitter && event.timeStamp - last.timeStamp < REPEAT_MS) event.preventDefault()
  else last = event
})
// A corrected form is no repeat.
globalThis.document.addEventListener("input", () => (last = undefined))
