// Package accesscmd has the commands for users, invites, grants, tokens, profiles, access files and the audit log.
package accesscmd
