// The module "berth/currencies": how en-US writes amounts of money, as in version 48 of Unicode's CLDR.

/** Any other currency is shown by its code. */
const SYMBOLS = {
  ...{ AUD: "A$", BRL: "R$", CAD: "CA$", CNY: "CN¥", EUR: "€", GBP: "£", HKD: "HK$", ILS: "₪", INR: "₹", JPY: "¥" },
  ...{ KRW: "₩", MXN: "MX$", NZD: "NZ$", PHP: "₱", TWD: "NT$", USD: "$", VND: "₫", XAF: "FCFA", XCD: "EC$" },
  ...{ XCG: "Cg.", XOF: "F\u202fCFA", XPF: "CFPF", XXX: "¤" },
};
/** The currencies that do not have two digits after the point, by their number of those. */
const DIGITS = {
  0: `ADP AFN ALL BIF BYR CLP COP DJF ESP GNF HUF IDR IQD IRR ISK ITL JPY KMF KPW KRW LAK LBP LUF MGA MGF MMK MRO PKR PYG RWF SLL SOS
      STD SYP TMM TRL UGX UYI VND VUV XAF XOF XPF YER ZMK ZWD`,
  3: "BHD JOD KWD LYD OMR TND",
  4: "CLF UYW",
};

/** @type {(given: unknown, showsCode: boolean) => { symbol: string, gap: string, digits: number }} `gap` precedes a digit. */
export function currencyOf(given, showsCode) {
  if (given === undefined) throw new TypeError("the style currency needs the option currency");
  if (!/^[a-z]{3}$/i.test(`${given}`)) throw new RangeError(`${given} is not the code of a currency, such as USD`);
  const code = `${given}`.toUpperCase();
  const symbol = showsCode ? code : (SYMBOLS[code] ?? code);
  const digits = Number(Object.keys(DIGITS).find((count) => DIGITS[count].includes(code)) ?? 2);
  return { symbol, gap: /[A-Z.]$/.test(symbol) ? "\u00a0" : "", digits };
}
