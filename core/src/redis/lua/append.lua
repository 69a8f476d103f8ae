-- Appends batches. Each has the index of its first key in KEYS or 0, its kind, its number of messages, its strict keys (`keys.lua`),
-- and then the messages, each after its size. Returns the log id, and each batch's last offset, REFUSED or UNKNOWN.
-- A batch of the kind KEYED has a key for each message, and is refused unless all of them are new.
local CLOSES, KEYED = '1', '2'
if not redis.acl_check_cmd('SPUBLISH', key, '') then
  return redis.error_reply('WRS the user may not run SPUBLISH on the channel')
end
for _, hash in ipairs(marks) do
  -- A script that fails later would leave messages without a mark.
  if not (redis.acl_check_cmd('HSETNX', hash, '', '') and redis.acl_check_cmd('SPUBLISH', hash, '')) then
    return redis.error_reply('WRS the user may not run HSETNX and SPUBLISH on the marks of a feed')
  end
end
local denial = check_wildcards()
if denial then
  return denial
end
local before, bytes_before, time_before, rows, results, at = last, bytes, last_time, {}, {log}, 6

while at <= #ARGV do
  local key_index, kind, count = tonumber(ARGV[at]), ARGV[at + 1], tonumber(ARGV[at + 2])
  local keys = key_index > 0 and read_keys(key_index, kind == KEYED and count or 1, ARGV[at + 3])
  local result = keys and check_keys(keys)
  if result then
    result = kind == KEYED and REFUSED or result
  elseif closed == 1 then
    result = kind == CLOSES and count == 1 and last or REFUSED
  else
    for index = at + 4, at + 3 + count do
      rows[#rows + 1] = struct.pack(ROW, now, bytes) .. string.sub(ARGV[index], 5)
      bytes = bytes + struct.unpack('>I4', ARGV[index])
    end
    last, last_time, closed = last + count, now, kind == CLOSES and 1 or 0
    result = last
    if keys then
      add_keys(keys)
    end
  end
  results[#results + 1] = result
  at = at + 4 + count
end

-- The header follows the rows.
rows[#rows + 1] = header()
if stored_header then
  redis.call('LSET', key, '-1', rows[1])
end
local length
for from = stored_header and 2 or 1, #rows, 1000 do
  length = redis.call('RPUSH', key, unpack(rows, from, math.min(from + 999, #rows)))
end
rows[#rows] = nil
store_keys()

-- The marks come before the trim, because a batch can exceed the retention.
if #rows > 0 and #marks > 0 then
  local mark = struct.pack('>ddd', creation, before, log)
  new_marks = {}
  for _, hash in ipairs(marks) do
    if redis.call('HSETNX', hash, key, mark) == 1 then
      new_marks[hash] = mark
      redis.call('SPUBLISH', hash, key)
    end
  end
end

-- Reads skip the rows beyond the retention, so a busy history is trimmed only once a second, or when it may exceed a limit by an eighth.
local function has_crossed(old, new, step)
  return step < 1 or math.floor(old / step) ~= math.floor(new / step)
end
local is_next_second = not stored_header or has_crossed(time_before, now, 1000)
if is_next_second or has_crossed(before, last, size_max / 8) or has_crossed(bytes_before, bytes, bytes_max / 8) then
  locate(length)
  trim()
end
-- The key must outlast its newest message.
if is_next_second or ttl + 1000 > tonumber(expiry) then
  redis.call('PEXPIRE', key, expiry)
end
if #rows > 0 then
  local notification = struct.pack('>dd', log, before) .. join(rows)
  redis.call('SPUBLISH', key, notification)
  notify_wildcards(notification, now, ttl, expiry)
end
return results
