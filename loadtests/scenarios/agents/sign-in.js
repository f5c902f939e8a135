// What an application adds to an MCP client for OAuth: storage, and a browser. This one fills in the forms of provider.js.

const CALLBACK = "http://127.0.0.1/callback";

export class SignIn {
  redirectUrl = CALLBACK;
  clientMetadata = { client_name: "test", redirect_uris: [CALLBACK], token_endpoint_auth_method: "none" };
  /** @type {Record<string, any>} */
  #saved = {};
  #user;

  /** @param {string} user */
  constructor(user) {
    this.#user = user;
  }

  clientInformation = () => this.#saved.client;
  tokens = () => this.#saved.tokens;
  codeVerifier = () => this.#saved.verifier;
  discoveryState = () => this.#saved.discovery;
  saveClientInformation = this.#saver("client");
  saveTokens = this.#saver("tokens");
  saveCodeVerifier = this.#saver("verifier");
  saveDiscoveryState = this.#saver("discovery");

  /** @param {string} name */
  #saver(name) {
    return (/** @type {unknown} */ value) => void (this.#saved[name] = value);
  }

  /** @param {URL} url */
  async redirectToAuthorization(url) {
    /** @type {Map<string, string>} */
    const cookies = new Map();
    /** @type {URLSearchParams | undefined} */
    let form;
    while (!url.href.startsWith(CALLBACK)) {
      const headers = { cookie: [...cookies.values()].join("; ") };
      const response = await fetch(url, { method: form ? "POST" : "GET", body: form, headers, redirect: "manual" });
      for (const cookie of response.headers.getSetCookie()) cookies.set(cookie.split("=")[0], cookie.split(";")[0]);
      const [location, page] = [response.headers.get("location"), await response.text()];
      const prompt = /name="prompt" value="(\w+)"/.exec(page)?.[1];
      if (!location && !prompt) throw new Error(`${url} answers ${response.status}: ${page}`);
      form = prompt ? new URLSearchParams({ prompt, login: this.#user, password: "any" }) : undefined;
      url = new URL(location ?? url, url);
    }
    if (url.searchParams.has("error")) throw new Error(`the provider refuses: ${url.search}`);
    this.#saved.callback = url.searchParams;
  }

  /** @returns {URLSearchParams | undefined} The parameters with which the browser has come back, once. */
  takeCallback() {
    const { callback } = this.#saved;
    delete this.#saved.callback;
    return callback;
  }
}
