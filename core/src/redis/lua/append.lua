-- Appends batches to a history. Its arguments are its limits, and for each batch a description and the messages, each after its size.
-- A description has the position of the batch's first key after the history's key or 0, its kind, its number of messages, and its strict
-- keys (`keys.lua`). A batch of the kind KEYED has a key for each message, and is refused unless all of them are new.
-- If HAS_DEADLINE is added to the kind, the time from which the batch is refused precedes the strict keys.
-- Returns doubles: the log id, and each batch's last offset, REFUSED, UNKNOWN or LATE.
local BATCH = '>I4BI4'
-- Creating a function costs the engine an allocation in every call. So these come from `load_module` when a history first needs them.
local keys_module, watch_module, marks_module

local function append(arguments, at, last_argument, first_key, last_key)
  local CLOSES, KEYED, HAS_DEADLINE, REFUSED, LATE = 1, 2, 4, -1, -3
  local expiry, _, size_max, bytes_max, ttl, is_lowered = load_history(KEYS[first_key], arguments[at])
  now = now or read_clock()
  if not redis.acl_check_cmd('SPUBLISH', key, '') then
    return redis.error_reply('WRS the user may not run SPUBLISH on the channel')
  end
  local marks, sets = find_further_keys(first_key, last_key)
  for index = 1, marks and #marks or 0 do
    -- A script that fails later would leave messages without a mark.
    if not (redis.acl_check_cmd('HSETNX', marks[index], '', '') and redis.acl_check_cmd('SPUBLISH', marks[index], '')) then
      return redis.error_reply('WRS the user may not run HSETNX and SPUBLISH on the marks of a feed')
    end
  end
  if sets then
    watch_module = watch_module or load_module('watch')
    local denial = watch_module.open_wildcards(sets)
    if denial then
      return denial
    end
  end

  -- The tables have room for one message, because growing them is slow.
  local before, bytes_before, time_before, rows, results, has_keys = last, bytes, last_time, {nil, nil}, {log, nil}, false
  at = at + 1
  while at <= last_argument do
    local key_position, kind, count, strict_at = struct.unpack(BATCH, arguments[at])
    local result, deadline
    if kind >= HAS_DEADLINE then
      kind, deadline, strict_at = kind - HAS_DEADLINE, struct.unpack('>d', arguments[at], strict_at)
    end
    if deadline and read_clock() >= deadline then
      result = LATE
    elseif key_position > 0 then
      if not has_keys then
        keys_module, has_keys = keys_module or load_module('keys'), true
        keys_module.open_keys()
      end
      local key_count, end_offset = kind == KEYED and count or 1, closed == 0 and last + count
      result = keys_module.claim_keys(first_key + key_position, key_count, arguments[at], strict_at, end_offset)
    end
    if result then
      result = kind == KEYED and result ~= LATE and REFUSED or result
    elseif closed == 1 then
      result = kind == CLOSES and count == 1 and last or REFUSED
    else
      for index = at + 1, at + count do
        rows[#rows + 1] = struct.pack(ROW, now, bytes) .. string.sub(arguments[index], 5)
        bytes = bytes + struct.unpack('>I4', arguments[index])
      end
      last, last_time, closed = last + count, now, kind == CLOSES and 1 or 0
      result = last
    end
    results[#results + 1] = result
    at = at + 1 + count
  end

  -- The header follows the rows.
  rows[#rows + 1] = header()
  if stored_header then
    redis.call('LSET', key, '-1', rows[1])
  end
  local length
  for from = stored_header and 2 or 1, #rows, 1000 do
    length = redis.call('RPUSH', key, unpack(rows, from, from + 999 < #rows and from + 999 or #rows))
  end
  rows[#rows] = nil
  if has_keys then
    keys_module.store_keys()
  end

  -- The marks come before the trim, because a batch can exceed the retention.
  local new_marks
  if marks and #rows > 0 then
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
  -- Nothing can have expired before the first message.
  local is_next_second = not stored_header or time_before < now - now % 1000
  local size_step, bytes_step = size_max / 8, bytes_max / 8
  local may_exceed = size_step < 1 or bytes_step < 1 or before < last - last % size_step or bytes_before < bytes - bytes % bytes_step
  local needs_trim = may_exceed or is_next_second and before > 0
  -- Preparing the search takes a quarter of a call for one history, so it is skipped if even the oldest row is within the limits.
  if needs_trim and not is_lowered and length and length <= size_max then
    local oldest_time, bytes_removed = struct.unpack(ROW, redis.call('LINDEX', key, '0'))
    needs_trim = oldest_time <= now - ttl or bytes - bytes_removed > bytes_max
  end
  if needs_trim then
    marks_module = marks_module or load_module('marks')
    marks_module.locate(length)
    marks_module.trim(marks, new_marks)
  end
  -- The key must outlast its newest message.
  if is_next_second or ttl + 1000 > tonumber(expiry) then
    redis.call('PEXPIRE', key, expiry)
  end
  if #rows > 0 then
    -- Calls of library functions are slow, so a single message avoids one here, and one for the result.
    local notification = #rows == 1 and struct.pack('>ddI4', log, before, #rows[1]) .. rows[1]
      or join(struct.pack('>dd', log, before), rows)
    redis.call('SPUBLISH', key, notification)
    if sets then
      watch_module.notify_wildcards(notification, ttl, expiry)
    end
  end
  return struct.pack(#results == 2 and '>dd' or string.rep('>d', #results), unpack(results))
end

