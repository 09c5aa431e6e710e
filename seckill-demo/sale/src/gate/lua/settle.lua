-- Ends a reservation, once: its units become sold or free. A user whose purchase was rejected may try again.
-- KEYS: gate, purchases, users. ARGV: purchase id, 'sold' | 'released' | 'rejected'.
check_rights()
local gate = redis.call('HMGET', KEYS[1], 'replid', 'builder', 'builder_until')
if gate[1] ~= replid() then
  -- This gate misses the event, so it must stay invalid even if its slot returns to the shard that built it.
  redis.call('HDEL', KEYS[1], 'replid')
  return nil
end
if gate[2] then
  if now_ms() < tonumber(gate[3]) then return 'building' end
  -- The builder died. Nobody builds the gate of a sale that has released its units, so the event must not wait for one.
  redis.call('UNLINK', KEYS[1], KEYS[2], KEYS[3])
  return 'unknown'
end
local state, quantity, user = string.match(redis.call('HGET', KEYS[2], ARGV[1]) or '', '^(%l+)|(%d+)|(.*)$')
if not state then return 'unknown' end
if state ~= 'reserved' then return 'before' end
redis.call('HINCRBY', KEYS[1], 'reserved', -tonumber(quantity))
redis.call('HINCRBY', KEYS[1], ARGV[2] == 'sold' and 'sold' or 'left', quantity)
redis.call('HSET', KEYS[2], ARGV[1], (ARGV[2] == 'sold' and 'sold|' or 'released|') .. quantity .. '|' .. user)
if ARGV[2] == 'rejected' and redis.call('HGET', KEYS[3], user) == ARGV[1] then redis.call('HDEL', KEYS[3], user) end
return 'done'
