-- Builds what a script sees in Redis. Returns its globals, and a function that runs a script.
local pack, unpack_struct, sha1hex = ...
local host

local redis = {sha1hex = sha1hex}

function redis.pcall(...)
  return host(false, ...)
end

function redis.call(...)
  local reply = host(false, ...)
  if type(reply) == 'table' and reply.err then
    error(reply)
  end
  return reply
end

function redis.acl_check_cmd(...)
  return host(true, ...) == 1
end

function redis.error_reply(text)
  return {err = string.find(text, ' ', 1, true) and text or 'ERR ' .. text}
end

function redis.status_reply(text)
  return {ok = text}
end

-- Redis's pcall returns the text of an error reply.
local function unwrap(is_ok, first, ...)
  if not is_ok and type(first) == 'table' and first.err then
    return false, first.err
  end
  return is_ok, first, ...
end

math.random, math.randomseed = nil, nil
local visible = {
  redis = redis, struct = {pack = pack, unpack = unpack_struct}, string = string, table = table, math = math,
  assert = assert, error = error, ipairs = ipairs, next = next, pairs = pairs, select = select, setmetatable = setmetatable,
  tonumber = tonumber, tostring = tostring, type = type, unpack = unpack, pcall = function(...) return unwrap(pcall(...)) end,
}
setmetatable(visible, {__index = function(_, name)
  error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
end})
local globals = setmetatable({}, {__index = visible, __newindex = function()
  error('Attempt to modify a readonly table', 2)
end})

return globals, function(script, keys, arguments, run_command)
  visible.KEYS, visible.ARGV, host = keys, arguments, run_command
  local is_ok, result = pcall(script)
  if not is_ok and not (type(result) == 'table' and result.err) then
    error(result, 0)
  end
  return result
end
