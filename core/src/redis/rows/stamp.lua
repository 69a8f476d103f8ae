-- A row set is a sorted set in byte order. `model/row_set.rs` describes its rows. The first member is its stamp: a zero byte, the
-- replication id under which it is valid, and the time of its creation. Under another id it may have rows that were removed.
-- The time ends with '.5' if the set has replaced another one.
-- Returns the time of creation in milliseconds, or nothing unless the set is valid.
local function created_at(rows)
  local stamp, prefix = redis.call('ZRANGE', rows, '0', '0')[1], '\0' .. replication_id .. ' '
  return stamp and string.sub(stamp, 1, #prefix) == prefix and tonumber(string.sub(stamp, #prefix + 1))
end

