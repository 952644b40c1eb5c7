// Package accesscmd implements the unibusctl commands that control who can access a cluster. They manage users, invites,
// account permissions, tokens and local profiles, apply access files (users and permissions in YAML), and read the audit log.
package accesscmd
