-- What the reads of empty histories (`read.lua`) and of others (`page.lua`) have in common.

-- Stores the header if it is outdated, and extends the key's life to `expiry` unless that is false.
local function renew(expiry, is_outdated)
  if is_outdated then
    try_write('LSET', key, '-1', header())
  end
  if expiry then
    -- This relay may not have been reloaded with a longer retention yet.
    try_write('PEXPIRE', key, expiry, 'GT')
  end
end

-- The part of a result before its rows, which `decode_page` decodes. `needs_trim` and `has_more` are 1 or 0.
local function page_head(needs_trim, has_more, lost, first, before, held)
  local generations = string.sub(lineage, GENERATIONS_AT)
  return struct.pack('>BBBBdddddd', needs_trim, closed, has_more, #generations, lost, log, first, last, before, held) .. generations
end

