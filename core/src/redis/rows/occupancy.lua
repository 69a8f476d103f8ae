-- Changes the subscribers of a feed's sources, and appends the resulting records to the feed. KEYS[2] is the row set. ARGV starts
-- with the feed's limits. Then follow the calling node, whether to announce it, whether the feed has the event `occupancy`,
-- and the changes. A row's key is a source, the byte 1, and a user if there is one. A user's value is the time of the token, and the info.
-- Returns whether the set was reset, and the number of records.
local rows, node, shows_sources = table.remove(KEYS, 2), ARGV[2], ARGV[4] == '1'
local arguments, count, time = {ARGV[1], ''}, 0, nil

local function counted(text)
  return string.char(#text) .. text
end

local function frame(first_byte, payload)
  return (#payload < 126 and string.char(first_byte, #payload) or struct.pack('>BBI2', first_byte, 126, #payload)) .. payload
end

-- Encodes a message for the append script, as `encode_message` and `Source::encode` do. It has no publisher and no source cursor.
local function record(source, user, event, data)
  local name, third = 'wrs.feed.' .. event, ''
  if source then
    time = time or read_clock()
    third = '\0' .. counted(struct.pack('<I4I4', time % 2 ^ 32, math.floor(time / 2 ^ 32)) .. string.rep('\0', 16) .. source)
  end
  count = count + 1
  arguments[#arguments + 1] = struct.pack('>I4B', #user + #name + #data, count == 1 and 1 or 0) .. string.rep('\0', 18)
    .. frame(0x83, counted(user) .. counted(name) .. third .. frame(0x81, data))
end

local function is_occupied(source)
  return redis.call('ZRANGE', rows, '[' .. source .. '\1', '(' .. source .. '\2', 'BYLEX', 'LIMIT', '0', '1')[1] ~= nil
end

-- Returns the info from the newest token of a user who is present.
local function shown_info(key)
  local newest, info = -1, nil
  for _, row in ipairs(redis.call('ZRANGE', rows, '[' .. key .. '\0', '(' .. key .. '\1', 'BYLEX')) do
    local issued, rest = struct.unpack('>d', row, #key + CLIENT_BYTES + 7)
    if issued >= newest then
      newest, info = issued, string.sub(row, rest)
    end
  end
  return info
end

local is_reset = open_rows(rows, node)
if is_reset then
  record(nil, '', 'resync', '{}')
end
if ARGV[3] == '1' then
  redis.call('SPUBLISH', rows, 'N' .. node)
end
for at = 5, #ARGV do
  local change = ARGV[at]
  local key = string.sub(change, 2, string.find(change, '\0', 1, true) - 1)
  local source, user = string.match(key, '^([^\1]*)\1(.*)$')
  local is_addition = string.sub(change, 1, 1) == '+'
  if shows_sources and is_addition and not is_occupied(source) then
    record(source, '', 'occupied', '{}')
  end
  local before = user ~= '' and shown_info(key)
  local row, has_removed = remove_old(rows, change)
  if is_addition then
    redis.call('ZADD', rows, '0', row)
  end
  local after = user ~= '' and shown_info(key)
  if after ~= before then
    record(source, user, after and 'join' or 'leave', after and '{"info":' .. after .. '}' or '{}')
  end
  if shows_sources and has_removed and not (is_addition or after or is_occupied(source)) then
    record(source, '', 'vacated', '{}')
  end
end
arguments[2] = struct.pack(BATCH, 0, 0, count)
local result = count > 0 and append(arguments, 1, #arguments, 1, #KEYS)
return type(result) == 'table' and result or {is_reset and 1 or 0, count}
