// An application with node-postgres's pool: pool.mjs URI QUERY. See tests/src/application/mod.rs.

import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";

const [connectionString, text = ""] = process.argv.slice(2);
const pool = new pg.Pool({ connectionString, min: 10, max: 10 });
pool.on("error", (error) => console.warn(error.message));

// This pool connects only on demand.
for (const client of await Promise.all(Array.from({ length: 10 }, () => pool.connect()))) client.release();

for (;;) {
  try {
    const { rows } = await pool.query({ text, rowMode: "array" });
    console.log(`commit ${process.hrtime.bigint()} ${rows[0]?.[0]}`);
  } catch (error) {
    console.log(`failed: ${error}`);
  }
  await sleep(10);
}
