// Draws the site's `mermaid` code blocks. `make docs` copies Mermaid into the site, and only pages with a diagram load it.

(() => {
  const blocks = [...document.querySelectorAll("code.language-mermaid")];
  if (blocks.length === 0) return;

  const script = document.createElement("script");
  script.src = `${path_to_root}mermaid.js`;
  script.onload = () => {
    const nodes = blocks.map((block) => {
      const diagram = document.createElement("div");
      diagram.textContent = block.textContent;
      // A white background keeps the diagram readable in the site's dark themes.
      diagram.style.cssText = "background: white; padding: 1em; text-align: center";
      block.parentElement.replaceWith(diagram);
      return diagram;
    });
    mermaid.initialize({ startOnLoad: false, theme: "neutral", sequence: { mirrorActors: false } });
    mermaid.run({ nodes });
  };
  document.head.append(script);
})();
