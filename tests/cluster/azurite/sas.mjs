// sas.mjs ACCOUNT KEY CONTAINER: prints two shared access signatures: the account's, which can create
// the container, and the container's. Azurite takes a batch of deletions only with the second.
import { createHmac } from "node:crypto";

const [account, key, container] = process.argv.slice(2);
const [sp, se, sv] = ["rcwdl", "2200-01-01T00:00:00Z", "2019-12-12"];

function print(fields, signed) {
  const hmac = createHmac("sha256", Buffer.from(key, "base64"));
  const sig = hmac.update(signed.join("\n")).digest("base64");
  console.log(new URLSearchParams({ sp, se, sv, ...fields, sig }).toString());
}

print({ ss: "b", srt: "c" }, [account, sp, "b", "c", "", se, "", "", sv, ""]);
const resource = `/blob/${account}/${container}`;
print({ sr: "c" }, [sp, "", se, resource, "", "", "", sv, "c", "", "", "", "", "", ""]);
