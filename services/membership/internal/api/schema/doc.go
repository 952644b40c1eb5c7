// Package schema derives JSON schemas from Go types, and checks and decodes requests by them. The OpenAPI document shows
// the same schemas, so validation always matches the documentation. No error quotes a request, which may contain a
// secret in the wrong field.
package schema
