-- The header of a history, and its generations.
--
-- The header has the creation id, the log id, the last offset, the sizes of all messages, the newest one's time, whether the stream is
-- closed, and the replication id under which it was written. Under another id, the list may lack messages whose cursors were handed out,
-- so the history starts a generation: it gets a new log id, and its offsets continue.
--
-- The header then ends with a lineage: a space, the process that has started the generation, and the log id and last offset of each
-- earlier one, oldest first.
local HEADER, GENERATION, GENERATIONS_AT = '>dddddB', '>dd', 14

-- A log id that every call computes alike, so that a read can use it without storing it. `salt` is the replication id by default.
local function derive_log(text, salt)
  local LOG_IDS = 62 ^ 8
  return math.fmod(tonumber('0x' .. string.sub(redis.sha1hex((salt or replication_id) .. text), 1, 13)), LOG_IDS)
end

-- Returns the fields as they are under the current replication id, the lineage or '', and whether the stored header is outdated.
local function decode_header(stored)
  local creation, log, last, bytes, last_time, closed, rest = struct.unpack(HEADER, stored)
  if string.sub(stored, rest) == replication_id then
    return creation, log, last, bytes, last_time, closed, '', false
  end
  local space = string.find(stored, ' ', rest, true)
  local lineage = space and string.sub(stored, space) or ''
  local is_outdated = string.sub(stored, rest, space and space - 1 or -1) ~= replication_id
  if is_outdated then
    -- The id also changes for a backup or a first replica. Nothing is lost if the process that has started the generation is still
    -- the primary. A header without a lineage has no room for that process, so its log id is derived from it (`history.lua`).
    local process, is_trusted = read_process()
    local is_same_process = string.sub(lineage, 2, GENERATIONS_AT - 1) == process
      or lineage == '' and log == derive_log(struct.pack('>d', creation), process)
    if not (is_trusted and is_same_process) then
      local GENERATION_BYTES, GENERATIONS_MAX = 16, 8
      local generations = string.sub(lineage, GENERATIONS_AT) .. struct.pack(GENERATION, log, last)
      lineage = ' ' .. process .. string.sub(generations, -GENERATIONS_MAX * GENERATION_BYTES)
      log = derive_log(struct.pack('>d', log))
    end
  end
  return creation, log, last, bytes, last_time, closed, lineage, is_outdated
end
