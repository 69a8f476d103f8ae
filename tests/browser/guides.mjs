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

// Returns the commands that start the Python backends. The project has the files of all three backends.
export async function followChat(reader, tryIt) {
  await reader.followQuickStart();
  reader.write('web/tsconfig.json', JSON.stringify(TSCONFIG));
  return reader.follow('guide-chat', async (guide) => {
    const fastApi = await guide.next(/uvicorn main:app/);
    await reader.run(await guide.next(/startproject/));
    const django = await guide.next(/runserver/);
    // The tests bundle the page and the routes with esbuild instead.
    await guide.next(/npm run dev/);
    await tryIt?.({ fastApi, django });
    const lines = await guide.next(/^durable/m);
    await reader.configure((text) => text.replace('[namespaces.room]\n', `$&${lines}`));
    return { fastApi, django };
  });
}

// guide_agent.test.mjs continues with the agent.
export function followStream(reader) {
  return reader.follow('guide-stream', async (guide) => {
    await guide.save();
    addComponent(reader, 'Answer');
  });
}

export function followJob(reader, tryIt) {
  return reader.follow('guide-job', async (guide) => {
    const workers = { python: await guide.next(/worker\.py/), node: await guide.next(/worker\.mjs/) };
    await guide.save('web/src/Export.tsx');
    addComponent(reader, 'Export');
    await tryIt?.(workers);
    const line = await guide.next(/^queue = /);
    await reader.configure((text) => text.replace(/^queue = .*\n/m, line));
    await reader.run(await guide.next(/update/));
  });
}

// Returns the command that starts the worker.
export function followTasks(reader, tryIt) {
  return reader.follow('examples/auction', async (guide) => {
    await reader.addToConfiguration(await guide.next(/namespaces\.lot/));
    const [worker, sell] = [await guide.next(/auction\.py/), await guide.next(/sell\.py/)];
    addComponent(reader, 'Auction');
    await tryIt?.({ worker, sell });
    await reader.addToConfiguration(await guide.next(/namespaces\.questions/));
    await reader.run(await guide.next(/questions:all/));
    return worker;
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
