for (const place of document.querySelectorAll('[data-base]')) place.textContent = service[place.dataset.base];

// Where everything is guarded, this page was asked for with the API token in its address.
if (new URLSearchParams(location.search).get('auth')) {
  document.getElementById('guarded').hidden = false;
  for (const code of document.querySelectorAll('.steps code')) {
    for (const part of code.childNodes) {
      if (part.nodeType !== Node.TEXT_NODE) continue;
      part.data = part.data.replaceAll('token=TOKEN', 'token=TOKEN&auth=API-TOKEN').replace("'wrs.token.TOKEN'", "$&, 'wrs.auth.API-TOKEN'");
    }
  }
}
