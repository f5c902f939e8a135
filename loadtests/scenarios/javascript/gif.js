// Joins screenshots into a GIF that repeats. Each frame stores only the pixels that have changed, which keeps the file small.

import { createRequire } from "node:module";

// These two have no type declarations.
const require = createRequire(import.meta.url);
const [{ GIFEncoder, applyPalette, quantize }, { PNG }] = ["gifenc", "pngjs"].map((name) => require(name));

const FRAME_MS = 600;
/** The first and the last frame stay longer. */
const REST_MS = 2000;
/** The last place of the palette. */
const UNCHANGED = 255;
/** The disposal method that leaves a frame in place below the next. */
const KEEP = 1;

/**
 * @param {Buffer[]} screenshots PNG files. The recording has the size of the largest.
 * @returns {Uint8Array}
 */
export function animate(screenshots) {
  const pictures = screenshots.map((file) => PNG.sync.read(file));
  const [width, height] = ["width", "height"].map((side) => Math.max(...pictures.map((picture) => picture[side])));
  const frames = pictures.map((picture) => {
    const frame = new PNG({ width, height });
    frame.data.fill(255);
    PNG.bitblt(picture, frame, 0, 0, picture.width, picture.height);
    return new Uint8Array(frame.data);
  });

  const colours = quantize(new Uint8Array(Buffer.concat(frames)), UNCHANGED);
  const palette = Array.from({ length: UNCHANGED + 1 }, (_, place) => colours[place] ?? [0, 0, 0]);
  const gif = GIFEncoder();
  /** @type {Uint8Array | undefined} */
  let before;
  for (const [place, frame] of frames.entries()) {
    /** @type {Uint8Array} */
    const pixels = applyPalette(frame, colours);
    const changes = pixels.map((colour, at) => (before?.[at] === colour ? UNCHANGED : colour));
    const delay = place === 0 || place === frames.length - 1 ? REST_MS : FRAME_MS;
    const options = { delay, dispose: KEEP, transparent: place > 0, transparentIndex: UNCHANGED };
    gif.writeFrame(changes, width, height, { ...options, palette: place === 0 ? palette : undefined });
    before = pixels;
  }
  gif.finish();
  return gif.bytes();
}
