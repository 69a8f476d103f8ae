-- A change is '+' and a row, '-' and an id, or '!' and a row of an ended node, which is removed only if it still has this value.
local EXPIRY_MS, CLIENT_BYTES = '600000', 18

-- Makes the set valid, and returns whether that has emptied it. The other nodes then write their rows again.
local function open_rows(rows, node)
  local is_reset = not created_at(rows)
  if is_reset then
    -- Redis does not roll back, so the command that may be forbidden on this key comes first.
    redis.call('SPUBLISH', rows, 'R' .. node)
    local fraction = redis.call('UNLINK', rows) > 0 and '.5' or ''
    redis.call('ZADD', rows, '0', '\0' .. replication_id .. string.format(' %.0f', read_clock()) .. fraction)
  end
  redis.call('PEXPIRE', rows, EXPIRY_MS)
  return is_reset
end

-- Removes the row that a change replaces or ends. The caller adds a new row.
-- Returns the row or the id that describes the change, or nothing if it was void, and whether a row with its id was removed.
local function remove_old(rows, change)
  local kind, row = string.sub(change, 1, 1), string.sub(change, 2)
  local id = string.sub(row, 1, string.find(row, '\0', 1, true) + CLIENT_BYTES)
  if kind == '!' then
    local has_removed = redis.call('ZREMRANGEBYLEX', rows, '[' .. row, '[' .. row) > 0
    return has_removed and id, has_removed
  end
  return row, redis.call('ZREMRANGEBYLEX', rows, '[' .. id, '(' .. id .. '\255') > 0
end

