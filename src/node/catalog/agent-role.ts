/** The name of the agent's superuser role, and also of its schema, publication, slot and subscription. */
export const agentRole = 'allwrite'
