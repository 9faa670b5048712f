// sas.mjs ACCOUNT KEY: prints a shared access signature with all rights to the account's blobs.
import { createHmac } from "node:crypto";

const [account, key] = process.argv.slice(2);
const [sp, ss, srt, se, sv] = ["rwdlc", "b", "sco", "2200-01-01T00:00:00Z", "2019-12-12"];
const signed = [account, sp, ss, srt, "", se, "", "", sv, ""].join("\n");
const sig = createHmac("sha256", Buffer.from(key, "base64")).update(signed).digest("base64");
console.log(new URLSearchParams({ sp, ss, srt, se, sv, sig }).toString());
