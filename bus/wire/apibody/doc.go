// Package apibody defines the JSON bodies of API requests, which the SDK encodes and the membership service decodes.
// It is not for applications, and may change in any release.
//
// The service derives its validation and the OpenAPI document from the struct tags. A field is required unless it is a
// pointer or has an omit option. Only a PatchTime may be null.
package apibody
