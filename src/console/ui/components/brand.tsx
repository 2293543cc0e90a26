/**
 * The product's logo and name.
 *
 * @module
 */
import type { VNode } from 'preact'

const logo = new URL('../logo.svg', import.meta.url).href

export const Brand = (): VNode => (
  <div class="brand">
    <img src={logo} alt="" />
    Allwrite
  </div>
)
