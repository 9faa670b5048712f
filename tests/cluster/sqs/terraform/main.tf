# The usual way from a topic to a queue, as it is written for AWS. Only the provider's block differs.
provider "aws" {
  region                     = "eu-west-1"
  skip_requesting_account_id = true
  skip_metadata_api_check    = true
  endpoints {
    sns = "http://127.0.0.1:9324"
    sqs = "http://127.0.0.1:9324"
    sts = "http://127.0.0.1:9324"
  }
}

variable "kind" {
  default = "paid"
}

resource "aws_sns_topic" "orders" {
  name         = "orders"
  display_name = "Orders that are ${var.kind}"
  tags         = { (var.kind) = "yes" }
}

resource "aws_sns_topic" "steps" {
  name                        = "steps.fifo"
  fifo_topic                  = true
  content_based_deduplication = true
}

resource "aws_sqs_queue" "billing" {
  name = "billing"
}

resource "aws_sqs_queue_policy" "billing" {
  queue_url = aws_sqs_queue.billing.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = "*"
      Action    = "sqs:SendMessage"
      Resource  = aws_sqs_queue.billing.arn
      Condition = { ArnEquals = { "aws:SourceArn" = aws_sns_topic.orders.arn } }
    }]
  })
}

resource "aws_sns_topic_subscription" "billing" {
  topic_arn            = aws_sns_topic.orders.arn
  protocol             = "sqs"
  endpoint             = aws_sqs_queue.billing.arn
  raw_message_delivery = true
  filter_policy        = jsonencode({ kind = [var.kind] })
}

terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}
