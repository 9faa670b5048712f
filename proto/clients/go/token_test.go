package millrace

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func TestARenewedTokenIsShown(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	t.Setenv("MILLRACE_TOKEN_FILE", path)
	if _, err := tokenSource(defaultToken).GetRequestMetadata(context.Background()); err == nil {
		t.Fatal("a file that is named and missing is no error")
	}
	for _, token := range []string{"first", "second"} {
		if err := os.WriteFile(path, []byte(token+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		shown, err := tokenSource(defaultToken).GetRequestMetadata(context.Background())
		if err != nil || shown["authorization"] != "Bearer "+token {
			t.Fatalf("%v, %v", shown, err)
		}
	}
}

func TestEachClientShowsItsOwnToken(test *testing.T) {
	broker, path := startFakes(test, "a")[0], filepath.Join(test.TempDir(), "token")
	fromFile := writeToken(test, path, "first", time.Hour)
	send(test, dial(test, "http://"+broker.address, TokenFile(path)))
	send(test, dial(test, "http://"+broker.address, Token(func() (string, error) { return "second", nil })))
	if got := broker.opened("Publisher/PublishStream"); !slices.Equal(got, []string{fromFile, "Bearer second"}) {
		test.Errorf("%q", got)
	}
}
