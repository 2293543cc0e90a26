/** Draws a benchmark's results as an SVG bar chart that is readable on light and dark pages. */

const colors = ['#8c959f', '#1f6feb', '#d4a72c', '#2da44e']
const [width, labelWidth, barsWidth, rowHeight, groupGap, top] = [720, 130, 510, 20, 34, 62]

const text = (x, y, content, attributes = '') =>
  `<text x="${x}" y="${y}"${attributes}>${content.replaceAll('&', '&amp;').replaceAll('<', '&lt;')}</text>`

/**
 * Each group is scaled to its own longest bar.
 * @param {string} title
 * @param {readonly { title: string, bars: readonly { label: string, value: number }[] }[]} groups
 */
export const barChart = (title, groups) => {
  const parts = [text(16, 28, title, ' font-size="15" font-weight="600"')]
  let y = top
  for (const group of groups) {
    const longest = Math.max(...group.bars.map(({ value }) => value))
    parts.push(text(16, y - 6, group.title, ' font-weight="600"'))
    for (const [index, { label, value }] of group.bars.entries()) {
      const length = Math.round((barsWidth * value) / longest)
      parts.push(
        text(labelWidth - 8, y + 13, label, ' text-anchor="end"'),
        `<rect x="${labelWidth}" y="${y}" width="${length}" height="16" fill="${colors[index % colors.length]}"/>`,
        text(labelWidth + length + 6, y + 13, Math.round(value).toLocaleString('en-US')),
      )
      y += rowHeight
    }
    y += groupGap
  }
  const height = y - groupGap + 12
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" width="${width}" height="${height}" viewBox="0 0 ${width} ${height}" font-family="sans-serif" font-size="13" fill="#1f2328">`,
    '<rect width="100%" height="100%" rx="6" fill="#fff"/>',
    ...parts,
    '</svg>\n',
  ].join('\n')
}
