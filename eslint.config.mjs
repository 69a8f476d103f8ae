// The rules for all JavaScript of this repository: the client that nodes serve, and the tests in a browser.
const EVERYWHERE = ['AbortController', 'AbortSignal', 'Blob', 'Event', 'EventTarget', 'Headers', 'MessageEvent', 'TextDecoder', 'TextDecoderStream',
  'TextEncoder', 'URL', 'URLSearchParams', 'WebSocket', 'atob', 'btoa', 'clearInterval', 'clearTimeout', 'console', 'crypto', 'fetch', 'setInterval', 'setTimeout'];
const IN_PAGES = ['EventSource', 'dispatchEvent', 'document', 'getComputedStyle', 'history', 'innerHeight', 'localStorage', 'location', 'navigator',
  'performance', 'sessionStorage', 'window'];
const IN_CONSOLE = ['BroadcastChannel', 'Element', 'HTMLElement', 'addEventListener', 'scrollTo'];
const IN_NODE = ['Buffer', 'clearImmediate', 'process', 'setImmediate'];

const globals = (...lists) => Object.fromEntries(lists.flat().map((name) => [name, 'readonly']));
const rules = {
  'array-callback-return': 'error', curly: ['error', 'multi-line'], eqeqeq: 'error', 'no-constant-condition': 'error', 'no-dupe-keys': 'error',
  'no-fallthrough': 'error', 'no-undef': 'error', 'no-unreachable': 'error', 'no-unused-private-class-members': 'error', 'no-unused-vars': 'error',
  'no-use-before-define': ['error', { functions: false, variables: false }], 'no-var': 'error', 'prefer-const': ['error', { destructuring: 'all' }], 'valid-typeof': 'error',
};

export default [
  // Pages are put together of their scripts, which none of these rules can see.
  { ignores: ['target/**', 'benches/peers/ws/**', 'tests/released/**', 'examples/chat/dist/**', 'clients/js/cjs/**', 'clients/js/wrs.js', 'clients/js/wrs-store.js', 'pages/src/*.js'] },
  { linterOptions: { reportUnusedDisableDirectives: 'error' }, rules },
  { files: ['clients/js/{src,store,stream,react}/**/*.js', 'examples/**/*.js'], languageOptions: { ecmaVersion: 2022, globals: globals(EVERYWHERE, IN_PAGES) } },
  { files: ['clients/js/ai/*.js'], languageOptions: { ecmaVersion: 2022, globals: globals(EVERYWHERE, ['ReadableStream', 'performance', 'structuredClone']) } },
  { files: ['clients/js/ai/server/*.js'], languageOptions: { globals: globals(EVERYWHERE, IN_NODE, ['ReadableStream', 'Response', 'structuredClone']) } },
  { files: ['pages/src/console/*.js'], languageOptions: { ecmaVersion: 2022, globals: globals(EVERYWHERE, IN_PAGES, IN_CONSOLE) } },
  { files: ['clients/js/{backend,testing}/*.js', 'examples/job-queue/*.js'], languageOptions: { ecmaVersion: 'latest', globals: globals(EVERYWHERE, IN_NODE, ['DOMException', 'Request', 'Response', 'performance']) } },
  { files: ['clients/js/test/*.mjs'], languageOptions: { globals: globals(['Response']) } },
  { files: ['**/*.jest.cjs'], languageOptions: { globals: globals(EVERYWHERE, IN_NODE, ['afterAll', 'afterEach', 'beforeAll', 'expect', 'test']) } },
  { files: ['**/*.mjs', 'eslint.config.mjs'], languageOptions: { globals: globals(EVERYWHERE, IN_PAGES, IN_NODE) } },
];
