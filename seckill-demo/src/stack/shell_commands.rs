//! The commands that the home page offers for pasting into a shell. `up --check` runs the same commands.

use std::path::PathBuf;

use super::programs::{ADMIN_TOKEN, NAME_SERVER_PORT, PASSWORD, StackAddresses};

/// The addresses and files that the commands need.
#[derive(Clone, Debug)]
pub struct ExampleCommandContext {
    pub at: StackAddresses,
    pub mq: PathBuf,
    /// The file with the process id of the order service.
    pub order_service_pid: PathBuf,
}

impl ExampleCommandContext {
    /// Logs in, and keeps the header that proves it.
    fn login(&self) -> String {
        let orders = self.at.orders;
        format!(
            r#"ADA="Authorization: Bearer $(curl -sS http://{orders}/sessions \
  -d '{{"user":"ada","password":"{PASSWORD}"}}' | cut -d'"' -f4)"
"#
        )
    }

    /// Places and pays an order, and kills the order service as soon as the order is paid. Then explains the order's
    /// events, once every group has handled them.
    #[must_use]
    pub fn payment(&self) -> String {
        let StackAddresses { orders, red_packets, name_server, .. } = self.at;
        let mq = self.mq.display();
        let pid = self.order_service_pid.display();
        let elsewhere = match name_server.port() {
            NAME_SERVER_PORT => String::new(),
            _ => format!(" --namesrv {name_server}"),
        };
        let login = self.login();
        format!(
            r#"{login}ORDER=$(curl -sS http://{orders}/orders -H "$ADA" -H "Idempotency-Key: $(date +%s)" \
  -d '{{"items":[{{"product":"tea"}}]}}' | cut -d'"' -f4)
curl -sS "http://{orders}/orders/$ORDER/pay" -H "$ADA" -d '{{"method":"pm_card_visa"}}'; echo
curl -sS "http://{orders}/orders/$ORDER?wait=60" -H "$ADA"; echo
kill -9 "$(cat '{pid}')"
curl -sS "http://{red_packets}/packets/$ORDER?wait=60" -H "$ADA"; echo
'{mq}' explain "$ORDER" --topic ORDER_EVENTS --wait 60{elsewhere}
"#
        )
    }

    /// Buys one of ten units in a flash sale: solves the proof of work, gets a ticket for it, and posts the purchase. Then shows
    /// the resulting order and the sale's counts.
    #[must_use]
    pub fn flash_sale(&self) -> String {
        let sales = format!("http://{}/sales", self.at.proxy);
        let demo = self.mq.with_file_name("seckill-demo");
        let demo = demo.display();
        let login = self.login();
        format!(
            r#"{login}SALE=phone-$(date +%s)
curl -sS {sales} -H 'X-Admin-Token: {ADMIN_TOKEN}' \
  -d '{{"id":"'$SALE'","product":"phone","unit_price_minor":99900,"units":10}}'; echo
curl -sS -X POST "{sales}/$SALE/warm-up" -H 'X-Admin-Token: {ADMIN_TOKEN}'; echo
PROOF=$(curl -sS "{sales}/$SALE/challenge" | '{demo}' solve)
TICKET=$(curl -sS "{sales}/$SALE/tickets" -H "$ADA" -d '{{"proof":"'$PROOF'"}}' | cut -d'"' -f4)
PURCHASE=$(curl -sS "{sales}/$SALE/purchases/$TICKET" -H "$ADA" -d '{{}}' | cut -d'"' -f4)
curl -sS "{sales}/$SALE/purchases/$PURCHASE?wait=60" -H "$ADA"; echo
curl -sS "{sales}/$SALE"; echo
"#
        )
    }
}
