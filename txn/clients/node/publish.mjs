import pg from "pg";

const order = process.argv[2];
const client = new pg.Client({ connectionString: process.env.DATABASE_URL });
await client.connect();
try {
  await client.query("CREATE TABLE IF NOT EXISTS orders (order_key TEXT PRIMARY KEY)");

  await client.query("BEGIN");
  await client.query(
    "INSERT INTO checkback_outbox (topic, body_text, message_keys) VALUES ($1, $2, $3)",
    ["ORDER_PAID", JSON.stringify({ order }), order],
  );
  // This fails for an order that exists. The message is then rolled back too.
  await client.query("INSERT INTO orders (order_key) VALUES ($1)", [order]);
  await client.query("COMMIT");
} finally {
  await client.end();
}
