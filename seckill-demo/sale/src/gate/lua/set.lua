-- Moves the gate to a phase, and adds the units that it lacks. An older revision or an earlier phase changes nothing.
-- KEYS: gate, purchases, users. ARGV: revision, phase, initial units.
check_rights()
local gate = redis.call('HMGET', KEYS[1], 'replid', 'builder', 'revision', 'phase', 'initial')
if gate[1] ~= replid() then return nil end
if gate[2] then return 'building' end
local added = tonumber(ARGV[3]) - tonumber(gate[5])
if added > 0 then
  redis.call('HINCRBY', KEYS[1], 'left', added)
  redis.call('HINCRBY', KEYS[1], 'initial', added)
end
local revision, newer = tonumber(gate[3]), tonumber(ARGV[1])
if newer > revision or (newer == revision and tonumber(ARGV[2]) > tonumber(gate[4])) then
  redis.call('HSET', KEYS[1], 'revision', ARGV[1], 'phase', ARGV[2])
  set_expiry(ARGV[2])
end
return 'done'
