// Prints the number of tokens in the standard input, in the encoding o200k_base of OpenAI's models.

import { text } from "node:stream/consumers";
import { getEncoding } from "js-tiktoken";

console.log(getEncoding("o200k_base").encode(await text(process.stdin)).length.toString());
