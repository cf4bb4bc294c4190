// A second submission cancels the return to the app, which may have redeemed its code by then.
// A later one is let through, because the first response may be lost.
let last
document.addEventListener("submit", (event) => {
  if (last?.submitter === event.submitter && last?.timeStamp > event.timeStamp - 5000) event.preventDefault()
  else last = event
})
