# Builds and checks the manual's site, and publishes it to GitHub Pages.
# The repository's Pages settings must name "GitHub Actions" as the source.
name: Manual
on:
  push:
    branches: [main]
    paths: ["docs/**", ".github/workflows/manual.yml"]
  workflow_dispatch:

permissions:
  contents: read

concurrency: pages

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - name: Build and check the site
        run: cargo verify manual
      - uses: actions/upload-pages-artifact@v3
        with:
          path: target/manual

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - id: deployment
        uses: actions/deploy-pages@v4
