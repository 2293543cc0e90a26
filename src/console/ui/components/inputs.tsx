/**
 * Form controls, each with its label.
 *
 * @module
 */
import type { ComponentChildren, VNode } from 'preact'
import { Icon } from './icon.tsx'

export const Field = ({ label, children }: { readonly label: string; readonly children: ComponentChildren }): VNode => (
  <label class="field">
    <span>{label}</span>
    {children}
  </label>
)

interface ControlProps<Value> {
  readonly label: string
  readonly value: Value
  readonly onChange: (value: Value) => void
}

export const Search = ({ label, value, onChange }: ControlProps<string>): VNode => (
  <div class="search">
    <Icon name="search" />
    <input
      type="search"
      aria-label={label}
      placeholder={label}
      value={value}
      onInput={(event) => onChange(event.currentTarget.value)}
    />
  </div>
)

interface ChoiceProps<Value> extends ControlProps<Value> {
  readonly options: readonly (readonly [value: Value, label: string])[]
}

/** A row of buttons, one of which is pressed. */
export const Segmented = <Value extends string | number>({
  label,
  options,
  value,
  onChange,
}: ChoiceProps<Value>): VNode => (
  <div class="segmented" role="group" aria-label={label}>
    {options.map(([option, text]) => (
      <button key={option} type="button" aria-pressed={option === value} onClick={() => onChange(option)}>
        {text}
      </button>
    ))}
  </div>
)

export const Select = ({ label, options, value, onChange }: ChoiceProps<string>): VNode => (
  <select aria-label={label} value={value} onChange={(event) => onChange(event.currentTarget.value)}>
    {options.map(([option, text]) => (
      <option key={option} value={option}>
        {text}
      </option>
    ))}
  </select>
)

/** The periods that charts can show, in seconds. */
export const periods = [
  [300, '5 min'],
  [900, '15 min'],
  [3600, '1 hour'],
  [21_600, '6 hours'],
  [86_400, '1 day'],
] as const
