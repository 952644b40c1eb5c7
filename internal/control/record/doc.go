// Package record defines the stored records that the API doesn't show as they are: users with their grants, tokens and
// hooks, memberships, and the lists of a room's files. Their JSON is the storage format (docs/design/storage.md).
package record
