// This file is type-checked but never run. It fails if the backend's code lacks something that its types declare.
import * as code from './backend/index.js';
import * as testing from './testing/index.js';
import type * as declared from 'wrs-client/backend';
import type * as declaredTesting from 'wrs-client/testing';

code satisfies typeof declared;
testing satisfies typeof declaredTesting;
