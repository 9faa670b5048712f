module millrace.dev/bench/mqtt

go 1.27
