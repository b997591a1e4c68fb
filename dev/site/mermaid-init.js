// Draws the diagrams in the page's theme. The script of mdbook-mermaid does not know the theme buttons of mdBook 0.5.
(() => {
  const page = document.documentElement;
  const isDark = () => ["ayu", "coal", "navy"].some((theme) => page.classList.contains(theme));
  const wasDark = isDark();
  mermaid.initialize({ startOnLoad: true, theme: wasDark ? "dark" : "default" });
  // Mermaid has replaced the source of each diagram, so only a reload can draw it again.
  const redraw = () => isDark() !== wasDark && document.querySelector(".mermaid") && location.reload();
  new MutationObserver(redraw).observe(page, { attributeFilter: ["class"] });
})();
