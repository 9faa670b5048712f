<?xml version="1.0" encoding="UTF-8"?>
<!-- Checks test programs in Java against Google's style, which the client also has. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>dev.millrace.tests</groupId>
  <artifactId>lint</artifactId>
  <version>1</version>
  <build>
    <plugins>
      <plugin>
        <groupId>org.apache.maven.plugins</groupId>
        <artifactId>maven-checkstyle-plugin</artifactId>
        <version>3.6.0</version>
        <dependencies>
          <!-- The plugin's own Checkstyle cannot read Java 25. -->
          <dependency>
            <groupId>com.puppycrawl.tools</groupId>
            <artifactId>checkstyle</artifactId>
            <version>14.6.0</version>
          </dependency>
        </dependencies>
        <configuration>
          <configLocation>google_checks.xml</configLocation>
          <violationSeverity>warning</violationSeverity>
          <inputEncoding>UTF-8</inputEncoding>
          <!-- The programs are run by the names of their classes alone. -->
          <violationIgnore>PackageDeclaration</violationIgnore>
        </configuration>
      </plugin>
    </plugins>
  </build>
</project>
