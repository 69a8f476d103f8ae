-- The marks of the loaded history. A mark says that the messages after an offset wait for a feed, and holds them beyond the retention.
-- `marks/mark.lua` describes its format. Below, `marks` lists a hash for each feed of which the history is a source, and `new_marks` has
-- the marks that this call has set, by their hashes.

-- Returns the first offset that the marks hold, or `kept` if they hold none before it, and the memory of the rows between the two.
-- `kept_bytes` are the sizes of all messages before `kept`.
local function first_held(kept, kept_bytes, marks, new_marks)
  -- The frame's header, the row's own fields and Redis's bookkeeping, so that empty messages count too.
  local ROW_OVERHEAD = 64
  local oldest, deleted_bytes = kept, 0
  for _, hash in ipairs(marks) do
    local mark = new_marks and new_marks[hash] or redis.call('HGET', hash, key)
    if mark then
      -- If the feed is still busy with an earlier history of this name, it needs all of this one.
      local marked_creation, offset = struct.unpack('>dd', mark)
      oldest = math.min(oldest, marked_creation == creation and offset + 1 or 1)
      deleted_bytes = math.max(deleted_bytes, #mark > 24 and struct.unpack('>d', mark, 25) or 0)
    end
  end
  if oldest == kept then
    return kept, 0
  end
  local held_bytes_max = select(4, struct.unpack(LIMITS, limits))
  local room, held_bytes = held_bytes_max - deleted_bytes, 0
  local first = search(room > 0 and math.max(oldest, list_start) or kept, kept, function(_, bytes_before, offset)
    local size = kept_bytes - bytes_before + (kept - offset) * ROW_OVERHEAD
    held_bytes = size <= room and size or held_bytes
    return size <= room
  end)
  return first, held_bytes
end

-- Removes the rows beyond the retention that no mark holds, and returns their number. Call `locate` first.
local function trim(marks, new_marks)
  local kept, kept_bytes = first_kept()
  if marks and kept > list_start then
    kept = first_held(kept, kept_bytes, marks, new_marks)
  end
  if kept > list_start then
    redis.call('LTRIM', key, kept - list_start, '-1')
  end
  return kept - list_start
end
