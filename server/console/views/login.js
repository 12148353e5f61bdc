// The login form.

import { html, useState } from "../vendor/bundle.js";
import { ApiError, logIn } from "../lib/api.js";
import { Button, ErrorMessage, Message, withValue } from "../ui/controls.js";

/** @param {HTMLElement | null} element */
const focusOnMount = (element) => element?.focus();

/** @param {{ reason: string, onLogin: (login: import("../lib/api.js").Login) => void }} props */
export function LoginView({ reason, onLogin }) {
  const [user, setUser] = useState("root");
  const [password, setPassword] = useState("");
  const [attempt, setAttempt] = useState(/** @type {{ isPending?: boolean, error?: ApiError }} */ ({}));
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    setAttempt({ isPending: true });
    logIn(user, password).then(onLogin, (thrown) => setAttempt({ error: ApiError.from(thrown) }));
  };
  return html`
    <main class="login">
      <form class="card" onSubmit=${submit}>
        <img src="console/logo.svg" alt="" />
        <h1>Log in to Marigraph</h1>
        ${reason && !attempt.error && html`<${Message} tone="info">${reason}<//>`}
        <label class="field">
          User
          <input required autocomplete="username" autocapitalize="none" value=${user} onInput=${withValue(setUser)} />
        </label>
        <label class="field">
          Password
          <input
            ref=${focusOnMount}
            type="password"
            autocomplete="current-password"
            onInput=${withValue(setPassword)}
          />
        </label>
        <${ErrorMessage} error=${attempt.error} />
        <${Button} type="submit" kind="primary" disabled=${attempt.isPending}>Log in<//>
        <p class="muted">On a new server on your own machine, root needs no password.</p>
      </form>
    </main>
  `;
}
