package record

import "unibus.internal/bus"

// SecretsIn returns the credentials in c that have a secret: keys, tokens, webhooks and invites.
func SecretsIn(c bus.Credentials) bus.Credentials {
	return bus.Credentials{Keys: c.Keys, Tokens: c.Tokens, Hooks: c.Hooks, Invites: c.Invites}
}

// CountSecrets returns the number of credentials in c that have a secret.
func CountSecrets(c bus.Credentials) int {
	return len(c.Keys) + len(c.Tokens) + len(c.Hooks) + len(c.Invites)
}
