// The lab's client for node-postgres: client.mjs MODE QUERY. See tests/src/cases/proxy/drivers.rs.

import { once } from "node:events";
import pg from "pg";

/**
 * The driver's only way to cancel a query, which its type declarations omit.
 * @typedef {pg.Client & { cancel(client: pg.Client, query: pg.Query): void }} Canceller
 */

/** @returns {Promise<pg.Client>} */
async function connect() {
  // This driver has no TLS by default. The others encrypt without verifying the certificate.
  const client = new pg.Client({ ssl: { rejectUnauthorized: false } });
  client.on("error", (error) => console.log(error.message));
  await client.connect();
  return client;
}

/**
 * @param {pg.Client} client
 * @param {string} text
 */
async function print(client, text) {
  console.log((await client.query({ text, rowMode: "array" })).rows[0]?.[0]);
}

const [mode, text = ""] = process.argv.slice(2);
while (mode === "follow") {
  const client = await connect();
  console.log("connected");
  try {
    for (;;) await print(client, text);
  } catch (error) {
    console.log(`lost: ${error}`);
  }
}
for (let round = 0; round < 3; round++) {
  const client = await connect();
  const query = client.query(new pg.Query(text));
  setTimeout(() => /** @type {Canceller} */ (new pg.Client()).cancel(client, query), 1000);
  await once(query, "error");
  await print(client, "SELECT 'cancelled'");
  await client.end();
}
