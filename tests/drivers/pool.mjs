// An application with node-postgres's pool: pool.mjs URI QUERY. See tests/src/application/mod.rs.

import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";

const [connectionString, text = ""] = process.argv.slice(2);
const workers = Number(process.env.WORKERS ?? 0);
const name = workers && !process.env.UNPREPARED ? "insert" : undefined;
const pool = new pg.Pool({ connectionString, min: 10, max: 10 });
pool.on("error", (error) => console.warn(error.message));

// This pool connects only on demand.
for (const client of await Promise.all(Array.from({ length: 10 }, () => pool.connect()))) client.release();

async function work() {
  for (;;) {
    const start = process.hrtime.bigint();
    try {
      const { rows } = await pool.query({ text, name, rowMode: "array" });
      const end = process.hrtime.bigint();
      console.log(`commit ${end} ${end - start} ${rows[0]?.[0]}`);
    } catch (error) {
      console.log(`failed: ${error}`);
    }
    if (!workers) await sleep(10);
  }
}

await Promise.all(Array.from({ length: workers || 1 }, work));
