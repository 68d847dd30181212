// Loads the editor bundle on demand.

export type EditorModule = typeof import("./editor");

export const loadEditor = (): Promise<EditorModule> => import("./editor.js");
