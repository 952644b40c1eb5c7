// Package keycmd defines the commands for certificates, keys and the configuration made from them: pki and config.
package keycmd
