module millrace.dev/bench/sqs

go 1.27
