// The steps of the guides and examples that build on one project. Each function calls `tryIt` where its page lets the reader try the result.

export const TSCONFIG = {
  compilerOptions: {
    target: 'es2022', module: 'esnext', moduleResolution: 'bundler', jsx: 'react-jsx', types: ['node'],
    strict: true, noEmit: true, skipLibCheck: true, paths: { '@/*': ['./src/*'] },
  },
  include: ['src'],
};

function addComponent(reader, name) {
  reader.edit('web/src/App.tsx', (text) => text.replace('import Chat', `import ${name} from './${name}';\n$&`).replace('<Chat />', `$&<${name} />`));
}

// Returns the command that starts FastAPI. The project has the files of both backends.
export async function followChat(reader, tryIt) {
  await reader.followQuickStart();
  reader.write('web/tsconfig.json', JSON.stringify(TSCONFIG));
  return reader.follow('guide-chat', async (guide) => {
    const fastApi = await guide.next(/uvicorn main:app/);
    // The tests bundle the page and the routes with esbuild instead.
    await guide.next(/npm run dev/);
    await tryIt?.({ fastApi });
    const lines = await guide.next(/^durable/m);
    await reader.configure((text) => text.replace('[namespaces.room]\n', `$&${lines}`));
    return { fastApi };
  });
}

// guide_agent.test.mjs continues with the agent.
export function followStream(reader) {
  return reader.follow('guide-stream', async (guide) => {
    await guide.save();
    addComponent(reader, 'Answer');
  });
}

export function followNotify(reader) {
  return reader.follow('examples/notifications', async (guide) => {
    const tables = await guide.next(/namespaces\.user/);
    await reader.configure((text) => text.replace(/^\[namespaces\.user\]\n(.+\n)+/m, tables));
    await guide.save();
    addComponent(reader, 'Inbox');
  });
}
