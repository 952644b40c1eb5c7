// Package wildcard validates and matches NATS-style subject and topic patterns. A pattern is a list of dot-separated
// tokens, in which * matches any single token and a final > matches one or more.
package wildcard
