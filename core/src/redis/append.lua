-- Appends batches. Each has the index of its idempotency key in KEYS or 0, whether it ends the stream, its number of
-- messages, and then those, each after its size. Returns the log id, and each batch's last offset or -1 if it is refused.
if not redis.acl_check_cmd('SPUBLISH', key, '') then
  return redis.error_reply('WRS the user may not run SPUBLISH on the channel')
end
local denial = check_wildcards()
if denial then
  return denial
end
local before, rows, results, new_keys, at = last, {}, {log}, {}, 6
while at <= #ARGV do
  local idempotency_key, closes, count = KEYS[tonumber(ARGV[at])], ARGV[at + 1] == '1', tonumber(ARGV[at + 2])
  local result = idempotency_key and new_keys[idempotency_key]
  local known = idempotency_key and not result and redis.call('GET', idempotency_key)
  if known then
    local known_creation, offset = struct.unpack('>dd', known)
    result = known_creation == creation and offset <= before and offset
  end
  if not result and closed == 1 then
    result = closes and count == 1 and last or -1
  elseif not result then
    for index = at + 3, at + 2 + count do
      rows[#rows + 1] = struct.pack(ROW, now, bytes) .. string.sub(ARGV[index], 5)
      bytes = bytes + struct.unpack('>I4', ARGV[index])
    end
    last, last_time, closed = last + count, now, closes and 1 or 0
    result = last
    if idempotency_key then
      new_keys[idempotency_key] = last
    end
  end
  results[#results + 1] = result
  at = at + 3 + count
end
-- The header follows the rows.
rows[#rows + 1] = header()
if stored_header then
  redis.call('LSET', key, -1, rows[1])
end
for from = stored_header and 2 or 1, #rows, 1000 do
  redis.call('RPUSH', key, unpack(rows, from, math.min(from + 999, #rows)))
end
rows[#rows] = nil
for idempotency_key, offset in pairs(new_keys) do
  redis.call('SET', idempotency_key, struct.pack('>dd', creation, offset), 'PX', 300000)
end
local kept = first_kept()
if kept > list_start then
  redis.call('LTRIM', key, kept - list_start, -1)
end
redis.call('PEXPIRE', key, expiry)
if #rows > 0 then
  set_marks(before)
  local notification = struct.pack('>dd', log, before) .. join(rows)
  redis.call('SPUBLISH', key, notification)
  notify_wildcards(notification, now, ttl, expiry)
end
return results
