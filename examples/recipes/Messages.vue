<script setup>
import { computed, shallowRef, watch, watchPostEffect } from 'vue';
import { client } from './client.js';

const props = defineProps({ room: String });
const view = computed(() => {
  return client.channel(props.room ? `room:${props.room}` : null, { since: -50 });
});
const state = shallowRef(view.value.get());
// This runs before the render, so the new room never shows the messages of the old one.
watch(view, (next) => { state.value = next.get(); });
// This does not run on a server.
watchPostEffect((onCleanup) => {
  onCleanup(view.value.subscribe((value) => { state.value = value; }));
});
</script>

<template>
  <h2>{{ room }}</h2>
  <p v-for="message in state.messages" :key="message.cursor">{{ message.data }}</p>
  <p v-if="state.error" role="alert">{{ state.error.message }}</p>
</template>
