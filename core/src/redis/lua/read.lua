-- Reads a page, and renews or creates its history. It declares no flags, so that it also runs on a primary that refuses writes.
-- `Scripts::read` encodes the request.

-- Many subscriptions find no message. They do not pay for creating the functions that search a history.
local page_module

local function read(arguments, at, _, first_key)
  local expiry, is_outdated = load_history(KEYS[first_key], arguments[at])
  if last > 0 then
    page_module = page_module or load_module('page')
    return page_module.read_page(arguments[at + 1], expiry, is_outdated)
  end

  local kind, start_log, number, ample_memory = struct.unpack('>sddB', arguments[at + 1])
  if stored_header then
    renew(has_room_for_empty(ample_memory) and EMPTY_EXPIRY, is_outdated)
  elseif not create_empty(ample_memory) then
    -- No message ever gets this log id. It changes before a history can have been created and have expired unseen.
    log = derive_log(key .. math.floor((read_clock() + derive_log(key)) / tonumber(expiry)))
  end
  -- This is what `find_start` returns for a history without a message.
  local lost = kind ~= 'after' and -1 or start_log == log and number == 0 and 0 or -2
  return page_head(0, 0, lost, 1, 0, 0)
end

