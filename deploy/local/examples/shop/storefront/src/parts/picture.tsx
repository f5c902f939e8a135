// Draws a product, because the shop has no photographs. Its category gives the colours, and its id varies them.

import type { CSSProperties } from "react";
import type { ProductState } from "../kinds";

/** A hue, and the colour of the tea. */
const LOOKS: Record<string, [number, string]> = {
  green: [135, "#c5c864"],
  black: [42, "#94401c"],
  oolong: [270, "#d9a03c"],
  herbal: [195, "#cf7a45"],
  teaware: [60, "#c5c864"],
};

export function Picture({ id, product }: { id: string; product?: Pick<ProductState, "name" | "tags"> }) {
  const category = product?.tags.find((tag) => Object.hasOwn(LOOKS, tag)) ?? "green";
  const [hue, tea] = LOOKS[category]!;
  const seed = [...id].reduce((sum, letter) => (sum * 31 + letter.charCodeAt(0)) % 997, 0);
  const style = { "--hue": hue + (seed % 41) - 20, "--light": 0.38 + (seed % 5) * 0.04, "--tea": tea } as CSSProperties;
  return (
    <svg className="picture" viewBox="0 0 240 180" preserveAspectRatio="xMidYMid slice" style={style} aria-hidden>
      <rect className="wall" width="240" height="180" />
      <circle className="sun" cx={95 + (seed % 50)} cy="82" r="62" />
      <rect className="table" y="138" width="240" height="42" />
      {category !== "teaware" ? (
        <>
          <Tin letter={(product?.name ?? id).charAt(0)} />
          <Cup x={163} />
        </>
      ) : id.includes("cup") ? (
        <>
          <Cup x={88} />
          <Cup x={152} />
        </>
      ) : (
        <Pot />
      )}
    </svg>
  );
}

function Tin({ letter }: { letter: string }) {
  return (
    <g>
      <ellipse className="shadow" cx="98" cy="152" rx="42" ry="5" />
      <rect className="body" x="63" y="52" width="68" height="100" rx="6" />
      <rect className="shadow" x="117" y="58" width="14" height="94" rx="5" />
      <rect className="lid" x="60" y="40" width="74" height="19" rx="4" />
      <path className="brass" d="M63 59h68v3H63zM63 141h68v2H63z" />
      <path className="paper" d="M76 130V96a21 21 0 0 1 42 0v34z" />
      <text className="lid" x="97" y="110" textAnchor="middle">
        {letter}
      </text>
      <path className="brass" d="M86 118h22v1.5H86zM90 122h14v1.5H90z" />
    </g>
  );
}

function Cup({ x }: { x: number }) {
  return (
    <g transform={`translate(${x} 0)`}>
      <ellipse className="shadow" cy="157" rx="22" ry="4" />
      <path className="paper" d="M-26 126c1 15 7 24 15 27v4h22v-4c8-3 14-12 15-27z" />
      <ellipse className="rim" cy="126" rx="26" ry="6" />
      <ellipse className="tea" cy="127" rx="22" ry="4" />
      <path className="steam" d="M-6 114c-6-8 6-12 0-21M7 112c-5-7 5-10 0-17" />
    </g>
  );
}

function Pot() {
  return (
    <g>
      <ellipse className="shadow" cx="120" cy="153" rx="48" ry="5" />
      <path className="handle" d="M158 96c32-12 36 34 2 38" />
      <path className="lid" d="M82 134c-18-6-16-28-32-40l9-5c12 6 15 18 25 19z" />
      <path className="body" d="M100 80h40c32 12 36 56 8 73H92c-28-17-24-61 8-73z" />
      <path className="lid" d="M98 81c6-14 38-14 44 0z" />
      <circle className="lid" cx="120" cy="66" r="6" />
      <path className="steam" d="M50 80c-6-8 6-12 0-21" />
    </g>
  );
}
