// Takes the manual's picture: the overview of three nodes under a light load, after one has been killed.
import { setTimeout } from "node:timers/promises";
import { lab, page, post, put, see, start, stop, url } from "./harness.js";

/** The overview takes a sample every ten seconds, and charts at least a minute. */
const LOAD_SECONDS = 70;

try {
  await start(3);
  await put("/v1/queues/emails", {});
  await put("/v1/stream/shop/orders", []);
  for (let second = 0; second < LOAD_SECONDS; second++) {
    const orders = Array.from({ length: Math.round(14 + 9 * Math.sin(second / 9)) }, (_, order) => ({ body: `order ${order}` }));
    await post("/v1/queues/emails/messages/batch", { messages: orders });
    const { messages } = await (await post("/v1/queues/emails/receive", { max: 14 })).json();
    await post("/v1/queues/emails/settle", { operations: messages.map(({ lease }) => ({ lease, op: "ack" })) });
    await Promise.all([setTimeout(1000), ...orders.map((order) => post("/v1/stream/shop/orders", order))]);
  }
  lab("kill", "3");
  await page.goto(`${url}/console`);
  await page.getByRole("alert").filter({ hasText: "At risk" }).getByText("node 3 is down").waitFor();
  await see("node 3: unreachable");
  await see("PDS: no majority would be left");
  await page.screenshot({ path: "../docs/operations/console.png", fullPage: true });
} finally {
  await stop();
}
