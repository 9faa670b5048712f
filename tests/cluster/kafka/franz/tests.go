// Package franz keeps franz-go among the requirements of this module, so that its own tests can be
// compiled.
package franz

import _ "github.com/twmb/franz-go/pkg/kgo"
