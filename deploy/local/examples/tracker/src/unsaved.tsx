// Lists the hooks' commands that have failed, including those from before a reload, so that no text is lost unnoticed.

import { useFailed } from "berth-client/react";
import { explain } from "./action";
import { useSession } from "./session";

export function Unsaved() {
  return useFailed(useSession().berth).map(({ body, rejected, error, retry, dismiss }, index) => {
    const { title, text = title } = (body ?? {}) as { title?: string; text?: string };
    return (
      <div key={index} className="row unsaved">
        <p role="alert">
          {text ? `Saving “${text}”` : "A change"} has failed. {explain(rejected ?? error)}
        </p>
        {error && <button onClick={retry}>Try again</button>}
        <button onClick={dismiss}>Dismiss</button>
      </div>
    );
  });
}
