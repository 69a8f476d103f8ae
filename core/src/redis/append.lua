-- Appends batches. Each has the index of its idempotency key in KEYS or 0, its kind, its number of messages, and then those, each
-- after its size. Returns the log id, and each batch's last offset or -1 if it is refused.
-- A keyed batch has one key for each message, starting at that index, and is refused if any of them is known.
local CLOSES, KEYED, KEY_AGE = '1', '2', '300000'
if not redis.acl_check_cmd('SPUBLISH', key, '') then
  return redis.error_reply('WRS the user may not run SPUBLISH on the channel')
end
local denial = check_wildcards()
if denial then
  return denial
end
local before, bytes_before, time_before, rows, results, new_keys, at = last, bytes, last_time, {}, {log}, {}, 6

local function find_key(name)
  local known = not new_keys[name] and redis.call('GET', name)
  if known then
    local known_creation, offset = struct.unpack('>dd', known)
    return known_creation == creation and offset <= before and offset
  end
  return new_keys[name]
end

while at <= #ARGV do
  local key_index, kind, count, result = tonumber(ARGV[at]), ARGV[at + 1], tonumber(ARGV[at + 2]), nil
  local key_count = key_index == 0 and 0 or kind == KEYED and count or 1
  for index = key_index, key_index + key_count - 1 do
    result = result or find_key(KEYS[index])
  end
  if result then
    result = kind == KEYED and -1 or result
  elseif closed == 1 then
    result = kind == CLOSES and count == 1 and last or -1
  else
    for index = at + 3, at + 2 + count do
      rows[#rows + 1] = struct.pack(ROW, now, bytes) .. string.sub(ARGV[index], 5)
      bytes = bytes + struct.unpack('>I4', ARGV[index])
    end
    last, last_time, closed = last + count, now, kind == CLOSES and 1 or 0
    result = last
    for index = 1, key_count do
      new_keys[KEYS[key_index + index - 1]] = last - key_count + index
    end
  end
  results[#results + 1] = result
  at = at + 3 + count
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
for name, offset in pairs(new_keys) do
  redis.call('SET', name, struct.pack('>dd', creation, offset), 'PX', KEY_AGE)
end

-- Reads trim first, so a busy history is trimmed only once a second, or when it may exceed a limit by an eighth.
local function has_crossed(old, new, step)
  return step < 1 or math.floor(old / step) ~= math.floor(new / step)
end
local is_next_second = not stored_header or has_crossed(time_before, now, 1000)
if is_next_second or has_crossed(before, last, size_max / 8) or has_crossed(bytes_before, bytes, bytes_max / 8) then
  locate(length)
  local kept = first_kept()
  if kept > list_start then
    redis.call('LTRIM', key, kept - list_start, '-1')
  end
end
-- The key must outlast its newest message.
if is_next_second or ttl + 1000 > tonumber(expiry) then
  redis.call('PEXPIRE', key, expiry)
end
if #rows > 0 then
  set_marks(before)
  local notification = struct.pack('>dd', log, before) .. join(rows)
  redis.call('SPUBLISH', key, notification)
  notify_wildcards(notification, now, ttl, expiry)
end
return results
