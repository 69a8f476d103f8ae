-- Part of the append script: idempotency keys and the records of publishers, by the rules of `strict_keys.rs` in the storage crate.
--
-- Each is a string that expires. It has the history's creation id, a key's offset or a record's floor, and the times of its last use
-- and of its listing. A record continues with its runs, in the order of their offsets: sequence, count and offset. A value from an earlier
-- release has only the first two numbers.
--
-- Each kind has a list that limits its number. A listing has its time, the latest use of anything that has been evicted (only in the
-- first listing), and the end of the name. A record is listed again at most once a minute, and a replaced listing is skipped.
--
-- Keys and records stay encoded, because creating a table costs the engine more than decoding a few numbers again.
local ENTRY, ENTRY_BYTES, LISTING = '>dddd', 32, '>dd'
local KEY_AGE, RELIST = 300000, 60000

-- What this call will store for the loaded history: the strings by name, and for each list the names to add, or nil.
local changes, unlisted_keys, unlisted_records
local function open_keys()
  changes, unlisted_keys, unlisted_records = {}, nil, nil
end

-- Returns the offset of any of the ascending sequences that a record has. If all are new, it returns nil and the record's runs with these
-- sequences, the last of which has `end_offset`. Runs below the floor are left out.
local function add_sequences(record, floor, sequences, end_offset)
  local RUN, RUN_BYTES = '>ddd', 24
  -- The newest run stays decoded, because the sequences may continue it. Most records have no `earlier` ones.
  local lowest, highest, first, count, offset, earlier = sequences[1], sequences[#sequences], 0, 0, 0, nil
  for at = ENTRY_BYTES + 1, #record, RUN_BYTES do
    if first + count > floor then
      earlier = earlier or {}
      earlier[#earlier + 1] = struct.pack(RUN, first, count, offset)
    end
    first, count, offset = struct.unpack(RUN, record, at)
    if first <= highest and lowest < first + count then
      for _, sequence in ipairs(sequences) do
        if first <= sequence and sequence < first + count then
          return offset + sequence - first
        end
      end
    end
  end
  for index = 1, #sequences do
    local sequence, own_offset = sequences[index], end_offset - #sequences + index
    if sequence == first + count and own_offset == offset + count then
      count = count + 1
    else
      if first + count > floor then
        earlier = earlier or {}
        earlier[#earlier + 1] = struct.pack(RUN, first, count, offset)
      end
      first, count, offset = sequence, 1, own_offset
    end
  end
  local newest = first + count > floor and struct.pack(RUN, first, count, offset) or ''
  return nil, earlier and table.concat(earlier) .. newest or newest
end

-- Returns the offset of any of a batch's keys that is known, or UNKNOWN. If all are new, it returns nothing and adds them to the
-- changes. `end_offset` is the offset that the batch's last message then gets, or false if the batch will not be stored.
--
-- The description ends with the strict keys. They are empty, or doubles: the age of the first attempt or -1, and for numbered keys the
-- use of their ordinary key, the floor and the sequences. The names in KEYS are the record, if any, and then the ordinary keys.
local function claim_keys(first_key, key_count, description, strict_at, end_offset)
  local UNKNOWN, UNUSED, STORED = -2, 0, 2
  local age, ordinary, last_key = -1, STORED, first_key + key_count - 1
  local record_name, batch_floor, sequences
  if #description >= strict_at + 8 then
    local lowest, others_at
    age, ordinary, batch_floor, lowest, others_at = struct.unpack('>dddd', description, strict_at)
    sequences = {lowest}
    for at = others_at, #description, 8 do
      sequences[#sequences + 1] = struct.unpack('>d', description, at)
    end
    record_name, first_key, last_key = KEYS[first_key], first_key + 1, ordinary == UNUSED and first_key or first_key + 1
  elseif #description >= strict_at then
    age = struct.unpack('>d', description, strict_at)
  end

  local floor, listed, result, runs
  if record_name then
    local record, stored_creation, stored_floor, _ = changes[record_name] or redis.call('GET', record_name)
    if record then
      stored_creation, stored_floor, _, listed = struct.unpack(ENTRY, record)
    end
    if stored_creation ~= creation then
      record, stored_floor, listed = '', 0, 0
    end
    floor = batch_floor > stored_floor and batch_floor or stored_floor
    result, runs = add_sequences(record, floor, sequences, end_offset or 0)
    result = result or sequences[1] < stored_floor and UNKNOWN
  end
  for index = first_key, last_key do
    local stored = not result and (changes[KEYS[index]] or redis.call('GET', KEYS[index]))
    if stored then
      local stored_creation, offset = struct.unpack('>dd', stored)
      result = stored_creation == creation and offset <= last and offset
    end
  end
  -- A retry is not new if its first attempt may have expired or been evicted.
  if not result and age >= 0 then
    local listing = redis.call('LINDEX', key .. (record_name and ':publishers' or ':keys'), '0')
    local evicted_use = listing and select(2, struct.unpack(LISTING, listing)) or 0
    result = age >= math.min(KEY_AGE, now - evicted_use) and UNKNOWN
  end
  if result or not end_offset then
    return result
  end

  if record_name then
    if now >= listed + RELIST then
      listed, unlisted_records = now, unlisted_records or {nil}
      unlisted_records[#unlisted_records + 1] = record_name
    end
    changes[record_name] = struct.pack(ENTRY, creation, floor, now, listed) .. runs
  end
  if ordinary == STORED then
    unlisted_keys = unlisted_keys or {nil}
    for index = first_key, last_key do
      changes[KEYS[index]] = struct.pack(ENTRY, creation, end_offset - last_key + index, now, now)
      unlisted_keys[#unlisted_keys + 1] = KEYS[index]
    end
  end
end

-- Removes the listings that have expired or exceed the limit, and evicts what the latter name.
local function trim_listings(list, length, step)
  local KEYS_MAX = 10000
  local excess = math.max(0, length - KEYS_MAX)
  local oldest = redis.call('LRANGE', list, '0', excess + 2 * step)
  local removed, evicted_use = 0, select(2, struct.unpack(LISTING, oldest[1]))
  while removed < #oldest - 1 do
    local listed, _, name_at = struct.unpack(LISTING, oldest[removed + 1])
    if now < listed + RELIST + KEY_AGE then
      if removed >= excess then
        break
      end
      -- This name is not in KEYS, so Redis Cluster may refuse it while the slot moves. It then expires as usual.
      local name = key .. string.sub(oldest[removed + 1], name_at)
      local stored = redis.pcall('GET', name)
      if type(stored) == 'string' and #stored >= ENTRY_BYTES then
        local _, _, used, last_listed = struct.unpack(ENTRY, stored)
        if last_listed == listed then
          evicted_use = math.max(evicted_use, used)
          redis.pcall('PEXPIRE', name, '0')
        end
      end
    end
    removed = removed + 1
  end
  if removed > 0 then
    local listed, _, name_at = struct.unpack(LISTING, oldest[removed + 1])
    redis.call('LTRIM', list, removed, '-1')
    redis.call('LSET', list, '0', struct.pack(LISTING, listed, evicted_use) .. string.sub(oldest[removed + 1], name_at))
  end
end

-- Replaces the names with their listings, and appends those to a list.
local function add_listings(list, names)
  local LIST_AGE_TEXT, STEP = '360000', 64
  local prefix, count, length = struct.pack(LISTING, now, 0), #names, 0
  for index = 1, count do
    names[index] = prefix .. string.sub(names[index], #key + 1)
  end
  for from = 1, count, 1000 do
    length = redis.call('RPUSH', list, unpack(names, from, from + 999 < count and from + 999 or count))
  end
  -- Renewing and trimming the list in steps spares most appends their cost. It can therefore expire with less than a step of live
  -- listings, whose strings then expire uncounted. Only a trim records an eviction, so the list always outlasts what was evicted.
  local is_next_step = length % STEP < count
  if is_next_step or length == count then
    redis.call('PEXPIRE', list, LIST_AGE_TEXT)
  end
  if is_next_step then
    trim_listings(list, length, STEP)
  end
end

local function store_keys()
  local KEY_AGE_TEXT = '300000'
  for name, value in next, changes do
    redis.call('SET', name, value, 'PX', KEY_AGE_TEXT)
  end
  if unlisted_keys then
    add_listings(key .. ':keys', unlisted_keys)
  end
  if unlisted_records then
    add_listings(key .. ':publishers', unlisted_records)
  end
end

