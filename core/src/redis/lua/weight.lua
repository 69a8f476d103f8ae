-- An open or a read with less than the FULL_WEIGHT may cost only that part of a page (`turns.rs`). Otherwise its result is the weight
-- that it needs.
local FULL_WEIGHT, PAGE_BYTES, PAGE_MESSAGES = 16, 262144, 1024

local function weight_of(size, count)
  return math.min(FULL_WEIGHT, math.ceil(FULL_WEIGHT * math.max(size / PAGE_BYTES, count / PAGE_MESSAGES)))
end

-- Each step of a search copies a whole row, even if nothing is returned. The mean size of the loaded history's messages can be far
-- too low, so the call has a limit too.
local function weight_of_search()
  local EXAMINED_BYTES_MAX = 4194304
  return last == 0 and 0 or examined_bytes > EXAMINED_BYTES_MAX and FULL_WEIGHT or weight_of(bytes / last, 1)
end
