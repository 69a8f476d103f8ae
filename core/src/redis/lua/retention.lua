-- Finds the messages of the loaded history that are within its limits. Call `locate` first.

-- The offset of the first row.
local list_start
-- Takes the length of the list if the caller has it.
local function locate(length)
  list_start = last > 0 and last + 2 - (length or redis.call('LLEN', key)) or 1
end

-- The sizes of the rows that the whole call has examined.
local examined_bytes = 0
-- Returns the time of a row, and the sizes of all messages before it.
local function examine(offset)
  local row = redis.call('LINDEX', key, offset - list_start)
  examined_bytes = examined_bytes + #row
  return struct.unpack(ROW, row)
end

-- The sizes of all messages before an offset.
local function bytes_before_offset(offset)
  return offset > last and bytes or (select(2, examine(offset)))
end

-- Returns the first offset from `low` that matches, or `high`. All later ones must match too.
local function search(low, high, matches)
  local stride = 0
  while low < high do
    local probe = low + math.min(stride, math.floor((high - low) / 2))
    local time, bytes_before = examine(probe)
    if matches(time, bytes_before, probe) then
      high = probe
    else
      low = probe + 1
    end
    stride = math.max(1, stride * 2)
  end
  return low
end

-- Applies limits to the messages from `low` and before `high`. `total` has the sizes of all messages before `high`.
-- Returns the first offset that stays, and the sizes of all messages before it.
local function first_within(low, high, total, size_limit, bytes_limit, expired_until)
  local bytes_removed = total
  local first = search(math.max(low, high - size_limit), high, function(time, bytes_before)
    local is_kept = total - bytes_before <= bytes_limit and time > expired_until
    bytes_removed = is_kept and bytes_before or bytes_removed
    return is_kept
  end)
  return first, bytes_removed
end

-- Returns the first offset that the retention keeps, and the sizes of all messages before it. It never removes the end of a stream.
-- The list can have older rows, which readers skip.
local function first_kept()
  if last == 0 then
    return 1, 0
  end
  local size_max, bytes_max, ttl, _, _, _, _, lowered_at = struct.unpack(LIMITS, limits)
  local removable_end = last + 1 - closed
  local first, bytes_removed = first_within(list_start, removable_end, bytes, size_max, bytes_max, now - ttl)
  -- Lowered limits apply to the history as it was at their time.
  for position = lowered_at, #limits, 32 do
    local at, low_size, low_bytes, low_ttl = struct.unpack('>dddd', limits, position)
    local later, total = first_within(first, removable_end, bytes, last, bytes, at)
    first, bytes_removed = first_within(first, later, total, low_size, low_bytes, at - low_ttl)
  end
  return first, bytes_removed
end
