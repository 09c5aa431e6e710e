-- Completes the gate after loading. KEYS: gate, purchases, users.
-- ARGV: builder, epoch, revision, phase, end in Unix milliseconds or 0, per_user, initial, left, reserved, sold.
check_rights()
local gate = redis.call('HMGET', KEYS[1], 'replid', 'builder')
if gate[1] ~= replid() or gate[2] ~= ARGV[1] then return 'superseded' end
redis.call('HSET', KEYS[1], 'epoch', ARGV[2], 'revision', ARGV[3], 'phase', ARGV[4], 'ends_ms', ARGV[5], 'per_user', ARGV[6],
  'initial', ARGV[7], 'left', ARGV[8], 'reserved', ARGV[9], 'sold', ARGV[10])
redis.call('HDEL', KEYS[1], 'builder', 'builder_until')
set_expiry(ARGV[4])
return 'done'
