import { usePreference } from "@checkback/ui";

/** The preset user whom the visitor has chosen. */
export const useUser = () => usePreference("user", "ada");
