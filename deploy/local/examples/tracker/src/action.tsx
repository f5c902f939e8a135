// A form that runs one command, and says why if it fails.

import { RefusedError, UnknownOutcomeError } from "berth-client";
import { useState, type FormEvent, type ReactNode } from "react";

const REASONS: Record<string, string> = {
  "already-member": "You are a member already.",
  "bad-id": "That short name is not allowed.",
  "last-admin": "An organization needs an admin.",
  "no-credit": "The organization has no credits left.",
  "no-member": "That user is no longer a member.",
  "no-seat": "The organization has no free seat.",
};

interface Props {
  label: string;
  /** Gets a function that returns the text of each of the form's fields. `Unsaved` reports the failures of hooks. */
  run: (field: (name: string) => string) => Promise<object | void> | void;
  /** The text for a 403. */
  forbidden?: string;
  children?: ReactNode;
}

export function Action({ label, run, forbidden, children }: Props) {
  const [problem, setProblem] = useState("");
  const [isPending, setIsPending] = useState(false);
  async function submit(event: FormEvent<HTMLFormElement>) {
    event.preventDefault();
    const form = event.currentTarget;
    const fields = new FormData(form);
    setIsPending(true);
    const problem = await problemOf(
      run((name) => String(fields.get(name) ?? "").trim()),
      forbidden,
    );
    setIsPending(false);
    setProblem(problem);
    if (!problem) form.reset();
  }
  return (
    <form onSubmit={submit}>
      {children}
      <button className={children ? "primary" : ""} disabled={isPending}>
        {label}
      </button>
      <Problem text={problem} />
    </form>
  );
}

export const Problem = ({ text }: { text: string | undefined }) => text && <p role="alert">{text}</p>;

/** Waits for a command. The result is empty if it was accepted. */
export async function problemOf(command: Promise<object | void> | void, forbidden?: string): Promise<string> {
  try {
    const result = await command;
    return result && "rejected" in result ? explain(result.rejected) : "";
  } catch (error) {
    return explain(error, forbidden);
  }
}

/** Takes an error, or the reason of a rejection. */
export function explain(cause: unknown, forbidden = "You may not do that."): string {
  if (cause instanceof UnknownOutcomeError) return "The connection was lost. Check the result before you try again.";
  if (cause instanceof RefusedError && cause.status === 403) return forbidden;
  return REASONS[String(cause)] ?? String(cause);
}
