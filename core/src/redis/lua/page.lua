-- Part of the read script: reads a page of a history that has had a message, like storage/src/machine/page.rs.

-- Returns the offset before the page, and how many messages are lost: -1 for a reader without a cursor, and -2 for a cursor from
-- another log.
local function find_start(first, kind, start_log, number)
  if kind == 'after' and start_log == log and number <= last then
    local lost = math.max(0, first - 1 - number)
    return number + lost, lost
  elseif kind == 'after' then
    return first - 1, -2
  elseif kind == 'last' then
    return math.max(first - 1, last - number), -1
  elseif kind == 'age' then
    return search(first, last + 1, function(time) return now - time <= number end) - 1, -1
  end
  return first - 1, -1
end

-- Returns the oldest or `newest` of the `wanted` rows after an offset, as far as they fit into a page (`PageLimit`).
local function read_rows(after, wanted, newest, page_bytes, first_bytes)
  local ROW_BYTES, ROWS_PER_CALL = 35, 16
  -- The end of a stream does not displace the newest message.
  local count_min = newest and closed == 1 and after + wanted == last and 2 or 1
  local rows, size, is_full = {}, 0, false
  while #rows < wanted and not is_full do
    local count = math.min(ROWS_PER_CALL, wanted - #rows)
    local from = after + (newest and wanted - #rows - count or #rows) + 1 - list_start
    local range = redis.call('LRANGE', key, from, from + count - 1)
    for index = 1, count do
      local row = range[newest and count + 1 - index or index]
      size = size + #row - ROW_BYTES
      is_full = size > (#rows < count_min and first_bytes or page_bytes)
      if is_full then
        break
      end
      rows[#rows + 1] = row
    end
  end
  for index = 1, newest and math.floor(#rows / 2) or 0 do
    rows[index], rows[#rows + 1 - index] = rows[#rows + 1 - index], rows[index]
  end
  return rows
end

local function read_page(request, expiry, is_outdated)
  -- The relay has the rows of `held_log` after `held_after` and up to `held_last`. The reply leaves them out.
  local kind, start_log, number, _, limit, page_bytes, first_bytes, weight, before_log, before_offset, held_log, held_after, held_last,
    has_before, from_end = struct.unpack('>sddBdddddddddBB', request)
  if weight < weight_of_search() then
    return weight_of_search()
  end
  -- A damaged history fails here, so that retries do not keep it from expiring.
  locate()
  local first, newest = first_kept(), from_end == 1
  renew(expiry, is_outdated)
  local start, lost = find_start(first, kind, start_log, number)
  local upto = last
  if has_before == 1 then
    upto = before_log == log and math.max(start, math.min(before_offset - 1, last)) or start
  end

  local wanted = math.min(limit, upto - start)
  local held = held_log == log and held_after <= start and start < held_last and math.min(held_last - start, wanted) or 0
  local after, count = newest and upto - wanted or start + held, wanted - held
  if wanted > 0 and weight < FULL_WEIGHT then
    -- Held rows count too, because the relay sends them to the reader.
    local needed = weight_of(bytes_before_offset(after + count + 1) - bytes_before_offset(after - held + 1), wanted)
    if needed > weight then
      return needed
    end
  end
  local rows = count > 0 and read_rows(after, count, newest, page_bytes, first_bytes) or {}
  local before, has_more = newest and upto - #rows or start, held + #rows < upto - start
  -- A trim needs the keys of the marks, with which a read would fail while its slot moves. So the relay sends another call for that,
  -- unless the history is so busy that its appends trim it.
  local needs_trim = first > list_start and now >= last_time + 1000
  return join(page_head(needs_trim and 1 or 0, has_more and 1 or 0, lost, first, before, held), rows)
end

