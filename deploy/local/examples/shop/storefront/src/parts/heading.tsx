import { useEffect, useRef } from "react";

/** The heading of a view. It takes the focus, so that keyboards and screen readers begin at a new view's top. */
export function Heading({ children, title = children }: { children: string; title?: string }) {
  const heading = useRef<HTMLHeadingElement>(null);
  useEffect(() => {
    scrollTo(0, 0);
    heading.current?.focus({ preventScroll: true });
  }, []);
  return (
    <h1 ref={heading} tabIndex={-1}>
      <title>{`${title} · Harbour Tea`}</title>
      {children}
    </h1>
  );
}
