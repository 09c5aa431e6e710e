// An mdBook preprocessor for links to what the site does not have: files outside docs/, folders, and SUMMARY.md.
// They lead to the repository at REPOSITORY_URL. Without that variable, the site shows their paths instead.

import { statSync } from "node:fs";
import { dirname, join } from "node:path";
import { json } from "node:stream/consumers";

const CODE_BLOCK_OR_LOCAL_LINK = /```[\s\S]*?```|\[([^[\]]+)\]\(([^):#]+)(#[^)]*)?\)/g;

function isOnSite(path) {
  return !path.startsWith("../") && path !== "SUMMARY.md" && statSync(path).isFile();
}

function rewriteLinks(chapter) {
  chapter.content = chapter.content.replace(CODE_BLOCK_OR_LOCAL_LINK, (match, text, target, anchor = "") => {
    if (!target) return match;
    const path = join(dirname(chapter.path), target);
    if (isOnSite(path)) return match;
    const source = join("docs", path);
    if (process.env.REPOSITORY_URL) return `[${text}](${process.env.REPOSITORY_URL}/${source}${anchor})`;
    return source.endsWith(text.replaceAll("`", "")) ? `\`${source}\`` : `${text} (\`${source}\`)`;
  });
}

function visit(items) {
  for (const { Chapter: chapter } of items) {
    if (!chapter) continue;
    rewriteLinks(chapter);
    visit(chapter.sub_items);
  }
}

// mdBook first asks whether the renderer is supported, and takes the exit status 0 for yes.
if (process.argv[2] !== "supports") {
  const [, book] = await json(process.stdin);
  visit(book.items);
  process.stdout.write(JSON.stringify(book));
}
