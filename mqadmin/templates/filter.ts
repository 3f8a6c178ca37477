// Which messages the consumers get. A filter is a pure function of the message and its parameters.

// @ts-ignore: decorator
@external("minimq", "property")
declare function property(name: usize, nameLength: i32, out: usize, capacity: i32): i32;
// @ts-ignore: decorator
@external("minimq", "property_f64")
declare function property_f64(name: usize, nameLength: i32, out: usize): i32;
// @ts-ignore: decorator
@external("minimq", "parameter_f64")
declare function parameter_f64(name: usize, nameLength: i32, out: usize): i32;
// @ts-ignore: decorator
@external("minimq", "parameter")
declare function parameter(name: usize, nameLength: i32, out: usize, capacity: i32): i32;
// @ts-ignore: decorator
@external("minimq", "number")
declare function numberOf(selector: i32, out: usize): i32;
// @ts-ignore: decorator
@external("minimq", "body")
declare function body(from: i32, out: usize, length: i32): i32;

const BODY_LENGTH: i32 = 8;
const PREFIX: ArrayBuffer = String.UTF8.encode("prefix");
const REGION: ArrayBuffer = String.UTF8.encode("region");
const PRICE: ArrayBuffer = String.UTF8.encode("price");
const LEAST: ArrayBuffer = String.UTF8.encode("least");
const CAPACITY: i32 = 4096;
const OUT: usize = memory.data(CAPACITY, 8);

export function minimq_filter_abi_1(): void {}

// A filter without any call of this is faster, because the broker then sends it no bodies.
function bodyText(): string {
  if (numberOf(BODY_LENGTH, OUT) < 0) throw new Error("the body cannot be decompressed");
  const bytes = new ArrayBuffer(<i32>load<i64>(OUT));
  body(0, changetype<usize>(bytes), bytes.byteLength);
  return String.UTF8.decode(bytes);
}

// Whether the body begins with the parameter `prefix`, if there is one.
function hasPrefix(): bool {
  const length: i32 = parameter(changetype<usize>(PREFIX), PREFIX.byteLength, OUT, CAPACITY);
  if (length < 0) return true;
  const prefix: string = String.UTF8.decodeUnsafe(OUT, min(length, CAPACITY));
  return bodyText().startsWith(prefix);
}

export function filter(): i32 {
  const length: i32 = property(changetype<usize>(REGION), REGION.byteLength, OUT, CAPACITY);
  if (length < 0 || length > CAPACITY || String.UTF8.decodeUnsafe(OUT, length) != "EU") return 0;
  const least: f64 = parameter_f64(changetype<usize>(LEAST), LEAST.byteLength, OUT) == 0 ? load<f64>(OUT) : 100;
  const hasPrice: bool = property_f64(changetype<usize>(PRICE), PRICE.byteLength, OUT) == 0;
  return hasPrice && load<f64>(OUT) >= least && hasPrefix() ? 1 : 0;
}
