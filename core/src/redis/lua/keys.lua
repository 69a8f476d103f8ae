-- Part of the append script: idempotency keys and the records of publishers, by the rules of `strict_keys.rs` in the storage crate.
--
-- Each is a string that expires. It has the history's creation id, a key's offset or a record's floor, and the times of its last use
-- and of its listing. A record continues with its runs: sequence, count and offset. Older relays write only the first two numbers.
--
-- Each kind has a list that limits its number. A listing has its time, the latest use of anything that has been evicted (only in the
-- first listing), and the end of the name. A record is listed again at most once a minute, and a replaced listing is skipped.
local UNKNOWN = -2
local KEY_AGE, RELIST, KEYS_MAX, LISTINGS_STEP = 300000, 60000, 10000, 64
local KEY_AGE_TEXT, LIST_AGE_TEXT = '300000', '360000'
local ENTRY, ENTRY_BYTES, RUN, LISTING = '>dddd', 32, '>ddd', '>dd'
-- What this call has changed for the loaded history, by name and in order.
local new_offsets, new_keys, records, changed_records
local function open_keys()
  new_offsets, new_keys, records, changed_records = {}, {}, {}, {}
end

-- The strict keys of a batch are empty, or doubles: the age of the first attempt or -1, and for numbered keys the use of their
-- ordinary key, the floor and the sequences. The names in KEYS are the record, if any, and then the ordinary keys.
local UNUSED, STORED = 0, 2
local function read_keys(index, count, strict)
  if #strict <= 8 then
    return {first = index, last = index + count - 1, age = #strict > 0 and struct.unpack('>d', strict) or -1}
  end
  local age, ordinary, floor = struct.unpack('>ddd', strict)
  local sequences = {}
  for at = 25, #strict, 8 do
    sequences[#sequences + 1] = struct.unpack('>d', strict, at)
  end
  return {
    first = index + 1, last = ordinary == UNUSED and index or index + 1, age = age,
    record = KEYS[index], ordinary = ordinary, floor = floor, sequences = sequences,
  }
end

local function find_key(name)
  local stored = not new_offsets[name] and redis.call('GET', name)
  if stored then
    local stored_creation, offset = struct.unpack('>dd', stored)
    return stored_creation == creation and offset <= last and offset
  end
  return new_offsets[name]
end

-- A record's runs stay encoded, and are in the order of their offsets.
local function load_record(name)
  if not records[name] then
    local stored, record = redis.call('GET', name), {floor = 0, listed = 0, runs = ''}
    if stored then
      local stored_creation, floor, _, listed = struct.unpack(ENTRY, stored)
      if stored_creation == creation then
        record.floor, record.listed, record.runs = floor, listed, string.sub(stored, ENTRY_BYTES + 1)
      end
    end
    records[name] = record
  end
  return records[name]
end

local function find_sequences(record, sequences)
  local lowest, highest = sequences[1], sequences[#sequences]
  for at = 1, #record.runs, 24 do
    local first, count, offset = struct.unpack(RUN, record.runs, at)
    if first <= highest and lowest < first + count then
      for _, sequence in ipairs(sequences) do
        if first <= sequence and sequence < first + count then
          return offset + sequence - first
        end
      end
    end
  end
  return lowest < record.floor and UNKNOWN
end

-- Returns the offset of any key that is known, UNKNOWN, or nothing if all are new.
local function check_keys(keys)
  local result = keys.record and find_sequences(load_record(keys.record), keys.sequences)
  for index = keys.first, keys.last do
    result = result or find_key(KEYS[index])
  end
  if result or keys.age < 0 then
    return result
  end
  local listing = redis.call('LINDEX', key .. (keys.record and ':publishers' or ':keys'), '0')
  local evicted_use = listing and select(2, struct.unpack(LISTING, listing)) or 0
  return keys.age >= math.min(KEY_AGE, now - evicted_use) and UNKNOWN
end

local function end_run(runs, floor, first, count, offset)
  if count > 0 and first + count > floor then
    runs[#runs + 1] = struct.pack(RUN, first, count, offset)
  end
end

local function add_to_record(record, keys)
  local runs, first, count, offset = {}, 0, 0, 0
  record.floor = math.max(record.floor, keys.floor)
  for at = 1, #record.runs, 24 do
    end_run(runs, record.floor, first, count, offset)
    first, count, offset = struct.unpack(RUN, record.runs, at)
  end
  for index, sequence in ipairs(keys.sequences) do
    local own_offset = last - #keys.sequences + index
    if sequence == first + count and own_offset == offset + count then
      count = count + 1
    else
      end_run(runs, record.floor, first, count, offset)
      first, count, offset = sequence, 1, own_offset
    end
  end
  end_run(runs, record.floor, first, count, offset)
  record.runs = table.concat(runs)
end

-- Adds the keys of the batch that ends at `last`.
local function add_keys(keys)
  if keys.record then
    local record = records[keys.record]
    add_to_record(record, keys)
    if not record.is_changed then
      record.is_changed, changed_records[#changed_records + 1] = true, keys.record
    end
    if keys.ordinary ~= STORED then
      return
    end
  end
  for index = keys.first, keys.last do
    new_offsets[KEYS[index]], new_keys[#new_keys + 1] = last - keys.last + index, KEYS[index]
  end
end

-- Removes the listings that have expired or exceed the limit, and evicts what the latter name.
local function trim_listings(list, length)
  local excess = math.max(0, length - KEYS_MAX)
  local oldest = redis.call('LRANGE', list, '0', excess + 2 * LISTINGS_STEP)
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

local function add_listings(list, names)
  local prefix, listings, length = struct.pack(LISTING, now, 0), {}, 0
  for index, name in ipairs(names) do
    listings[#listings + 1] = prefix .. string.sub(name, #key + 1)
    if #listings == 1000 or index == #names then
      length, listings = redis.call('RPUSH', list, unpack(listings)), {}
    end
  end
  redis.call('PEXPIRE', list, LIST_AGE_TEXT)
  -- Trimming in steps spares most appends its cost.
  if math.floor(length / LISTINGS_STEP) > math.floor((length - #names) / LISTINGS_STEP) then
    trim_listings(list, length)
  end
end

local function store_keys()
  for _, name in ipairs(new_keys) do
    redis.call('SET', name, struct.pack(ENTRY, creation, new_offsets[name], now, now), 'PX', KEY_AGE_TEXT)
  end
  if #new_keys > 0 then
    add_listings(key .. ':keys', new_keys)
  end
  local unlisted = {}
  for _, name in ipairs(changed_records) do
    local record = records[name]
    if now >= record.listed + RELIST then
      record.listed, unlisted[#unlisted + 1] = now, name
    end
    redis.call('SET', name, struct.pack(ENTRY, creation, record.floor, now, record.listed) .. record.runs, 'PX', KEY_AGE_TEXT)
  end
  if #unlisted > 0 then
    add_listings(key .. ':publishers', unlisted)
  end
end

