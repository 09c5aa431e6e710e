#!lua
-- What the scripts of the gate share. With the first line, a replica or a full Redis rejects a script before it runs.

-- Redis draws a new replication id when it starts and when it becomes a master, and each shard has its own. So a gate with the
-- current id has lost no write.
local function replid()
  local info = redis.call('INFO', 'replication')
  -- A replica reports the id of its master, and with `replica-read-only no` it would run the script.
  if not string.find(info, 'role:master', 1, true) then error(redis.error_reply('READONLY this server is a replica')) end
  return string.match(info, 'master_replid:(%x+)')
end

-- Redis does not undo the writes of a script that fails. A script with several writes calls this before the first one.
local function check_rights()
  local key = 'seckill:{rights}:gate'
  for _, call in ipairs({
    {'INFO'}, {'TIME'}, {'HGET', key, 'f'}, {'HMGET', key, 'f'}, {'HSET', key, 'f', '1'}, {'HINCRBY', key, 'f', '1'},
    {'HDEL', key, 'f'}, {'UNLINK', key}, {'EXPIRE', key, '1'}, {'PERSIST', key}, {'EVALSHA', 'hash', '1', key},
    {'SET', 'seckill:proof:rights', '1'},
  }) do
    if not redis.acl_check_cmd(unpack(call)) then
      error(redis.error_reply('NOPERM this user needs the rights +' .. string.lower(call[1]) .. ' ~seckill:*'))
    end
  end
end

local function now_ms()
  local time = redis.call('TIME')
  return time[1] * 1000 + math.floor(time[2] / 1000)
end

-- After a sale its gate is only needed until all orders are paid or closed. A week is far longer.
local function set_expiry(phase)
  for _, key in ipairs(KEYS) do
    if phase == '2' then redis.call('EXPIRE', key, 604800) else redis.call('PERSIST', key) end
  end
end

-- A sale without an end has 0.
local function is_over(ends_ms) return ends_ms ~= '0' and now_ms() >= tonumber(ends_ms) end
