// Asks the gateway, and puts each way in which that fails into a sentence.

const timeoutSeconds = 5;

/** Returns the answer of a view of docs/reference/api.md, or throws an Error whose message is for people.
 * @type {(view: string, query?: Record<string, string | number>) => Promise<any>} */
export async function get(view, query = {}) {
  // The base leaves out a password in the address, which fetch refuses.
  const url = new URL(`api/v1/${view}?${new URLSearchParams(query)}`, location.origin + location.pathname);
  let answer, body;
  try {
    answer = await fetch(url, { signal: AbortSignal.timeout(timeoutSeconds * 1000) });
    body = await answer.text();
  } catch (error) {
    throw new Error(error.name === "TimeoutError" ? `The gateway has not answered for ${timeoutSeconds} s` : "The gateway cannot be reached");
  }
  const type = answer.headers.get("Content-Type") ?? "";
  if (type.startsWith("application/json")) {
    const value = JSON.parse(body);
    if (answer.ok) return value;
    if (value.error) throw new Error(value.error);
  }
  if (answer.status === 403 && type.startsWith("text/plain")) throw new Error(`The gateway refuses this viewer: ${body.trim()}`);
  throw new Error(`A proxy answers in place of the gateway, with status ${answer.status}`);
}

/** Is get for one part of a view. It returns the Error, so that the other parts are still shown.
 * @type {typeof get} */
export const tryGet = (view, query) => get(view, query).catch((error) => error);
