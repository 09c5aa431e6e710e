import type { Text } from "@checkback/ui";

/** What the pages say about each problem of the services. */
export const PROBLEMS: Record<string, Text> = {
  already_paid: ["The order was paid meanwhile.", "订单已支付。"],
  ambiguous_order_number: ["Several orders have this short number.", "有多笔订单使用这个短订单号。"],
  busy: ["Another experiment is running. Try again when it is over.", "另一个实验正在进行，请稍后再试。"],
  closed: ["The sale is not open.", "活动未开放。"],
  coupon_used: ["Another order uses the coupon that this order earned.", "这笔订单获得的优惠券已用于另一笔订单。"],
  gateway_unavailable: [
    "The gateway did not confirm the request. Trying again never charges twice.",
    "网关未确认请求。重试不会重复扣款。",
  ],
  invalid_return_url: [
    "The shop takes no payments under this address. Open it at localhost, or set `RETURN_HOSTS`.",
    "商城不接受来自此地址的支付。请通过 localhost 访问，或设置 `RETURN_HOSTS`。",
  ],
  limited: ["Each user buys once in a sale. Choose another user.", "每人限购一次，请切换用户。"],
  no_crash_points: [
    "This build has no crash points. Start the shop with `make demo`.",
    "此构建不含崩溃点。请用 `make demo` 启动商城。",
  ],
  no_response: ["The shop does not respond. Is `make demo` still running?", "商城没有响应。`make demo` 还在运行吗？"],
  no_replica_group: [
    "This switch needs three replicas. Start the shop with `make demo NODES=3`.",
    "此开关需要三个副本。请用 `make demo NODES=3` 启动商城。",
  ],
  not_started: ["The sale has not started.", "活动尚未开始。"],
  packet_empty: ["All shares are taken.", "红包已被领完。"],
  payment_cancelled: ["The payment was cancelled, and nothing was charged.", "支付已取消，未产生扣款。"],
  payment_declined: ["The payment was declined. You can try again.", "支付被拒绝，你可以重试。"],
  payment_rejected: ["This way to pay is not available.", "无法使用这种支付方式。"],
  payment_under_way: ["The bank is processing your payment. Try again later.", "银行正在处理你的支付，请稍后再试。"],
  shared_redis: [
    "Others may have data in this Redis. Start the shop without `--redis-url`.",
    "这个 Redis 中可能有其他数据。请不带 `--redis-url` 启动商城。",
  ],
  sold_out: ["Sold out. Unpaid units may come back.", "已售罄。未支付的库存可能会回补。"],
  too_many_payments: ["Too many payments have failed. Place a new order.", "支付失败次数过多，请重新下单。"],
  too_many_unpaid: [
    "Your unpaid orders would hold too many units of this product. Pay or cancel one first.",
    "你的待支付订单占用这件商品的数量将超过上限，请先支付或取消订单。",
  ],
  unavailable: ["A service does not respond right now.", "有服务暂时没有响应。"],
  unknown_order: ["This user has no such order.", "当前用户没有这笔订单。"],
  unknown_order_number: ["No order has this number.", "没有这个订单号。"],
};
