// The build substitutes these stubs for the two Intl classes that uPlot instantiates on load. Those take longer than the rest of
// the UI's startup, and the charts format their own numbers and times.

export class PlainNumbers {
  format = String;
}

export class PlainTimes {
  resolvedOptions = (): { timeZone: string } => ({ timeZone: "UTC" });
}
