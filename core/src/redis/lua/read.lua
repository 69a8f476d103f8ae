-- Reads a page, like storage/src/machine/page.rs. It declares no flags, so that it also runs on a primary that refuses writes.
local PAGE_BYTES, PAGE_MESSAGES, PAGE_SCALE_MAX, ROW_BYTES, ROWS_PER_CALL = 262144, 1024, 16, 35, 16
local kind, start_log, number = ARGV[6], tonumber(ARGV[7]), tonumber(ARGV[8])
local before_log, before_offset = tonumber(ARGV[9]), tonumber(ARGV[10])
local limit, newest = tonumber(ARGV[11]), ARGV[12] == '1'
-- See `page_scale` in storage/src/protocol/request.rs.
local page_bytes = PAGE_BYTES * math.max(1, math.min(math.floor(limit / PAGE_MESSAGES), PAGE_SCALE_MAX))
-- The relay has the rows of this log after the first offset and up to the second. The reply leaves them out.
local held_log, held_after, held_last = tonumber(ARGV[13]), tonumber(ARGV[14]), tonumber(ARGV[15])

locate()
-- The offset of the oldest message within the retention.
local first = list_start
if stored_header then
  if is_outdated then
    try_write('LSET', key, -1, header())
  end
  first = first_kept()
  if last > 0 or has_room_for_empty() then
    -- This relay may not have been reloaded with a longer retention yet.
    try_write('PEXPIRE', key, last > 0 and expiry or EMPTY_EXPIRY, 'GT')
  end
elseif not create_empty() then
  -- No message ever gets this log id. It changes before a history can have been created and have expired unseen.
  log = derive_log(key .. math.floor((now + derive_log(key)) / tonumber(expiry)))
end

-- `lost` is -1 for a reader without a cursor, and -2 for a cursor from another log.
local lost, start = -1, first - 1
if kind == 'after' and start_log == log and number <= last then
  lost = math.max(0, first - 1 - number)
  start = number + lost
elseif kind == 'after' then
  lost = -2
elseif kind == 'last' then
  start = math.max(first - 1, last - number)
elseif kind == 'age' then
  start = search(first, last + 1, function(time) return now - time <= number end) - 1
end
local upto = last
if before_log then
  upto = before_log == log and math.max(start, math.min(before_offset - 1, last)) or start
end

-- The end of a stream does not displace the newest message.
local count_min = newest and closed == 1 and upto == last and 2 or 1
local wanted, rows, size, is_full = math.min(limit, upto - start), {}, 0, false
local held = held_log == log and held_after <= start and start < held_last and math.min(held_last - start, wanted) or 0
while held + #rows < wanted and not is_full do
  local count = math.min(ROWS_PER_CALL, wanted - held - #rows)
  local from = (newest and upto - #rows - count or start + held + #rows) + 1 - list_start
  local range = redis.call('LRANGE', key, from, from + count - 1)
  for index = 1, count do
    local row = range[newest and count + 1 - index or index]
    size = size + #row - ROW_BYTES
    is_full = size > page_bytes and #rows >= count_min
    if is_full then
      break
    end
    rows[#rows + 1] = row
  end
end
if newest then
  for index = 1, math.floor(#rows / 2) do
    rows[index], rows[#rows + 1 - index] = rows[#rows + 1 - index], rows[index]
  end
end
local before, has_more = newest and upto - #rows or start, held + #rows < upto - start
-- A trim needs the keys of the marks, with which a read would fail while its slot moves. So the relay sends another call for that,
-- unless the history is so busy that its appends trim it.
local needs_trim = first > list_start and now >= last_time + 1000
return {
  log, first, last, closed, lost, before, has_more and 1 or 0, join(rows), held, string.sub(lineage, GENERATIONS_AT), needs_trim and 1 or 0,
}
