<?xml version="1.0" encoding="UTF-8"?>
<!-- A service on Spring Boot and RocketMQ's starter for gRPC.
     `make -C mq-core/testing/mq-compatibility/clients` builds it into target/grpc-spring. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>checkback</groupId>
  <artifactId>grpc-spring</artifactId>
  <version>1</version>
  <packaging>jar</packaging>

  <properties>
    <maven.compiler.release>17</maven.compiler.release>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <spring-boot.version>3.5.16</spring-boot.version>
    <rocketmq-spring.version>2.3.1</rocketmq-spring.version>
    <workspace.target>${project.basedir}/../../../../../../target</workspace.target>
  </properties>

  <dependencyManagement>
    <dependencies>
      <dependency>
        <groupId>org.springframework.boot</groupId>
        <artifactId>spring-boot-dependencies</artifactId>
        <version>${spring-boot.version}</version>
        <type>pom</type>
        <scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>

  <dependencies>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-v5-client-spring-boot-starter</artifactId>
      <version>${rocketmq-spring.version}</version>
    </dependency>
  </dependencies>

  <build>
    <directory>${workspace.target}/grpc-spring</directory>
    <finalName>grpc-spring</finalName>
    <plugins>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <version>3.13.0</version>
        <configuration>
          <compilerArgs>
            <arg>-Xlint:all,-deprecation,-processing</arg>
          </compilerArgs>
          <!-- It talks to the driver with the classes of the Java program. -->
          <compileSourceRoots>
            <compileSourceRoot>${project.basedir}/src/main/java</compileSourceRoot>
            <compileSourceRoot>${project.basedir}/../java/src/main/java</compileSourceRoot>
          </compileSourceRoots>
          <includes>
            <include>checkback/Spring*.java</include>
            <include>checkback/Checker.java</include>
            <include>checkback/Checks.java</include>
            <include>checkback/Deliveries.java</include>
            <include>checkback/Driver.java</include>
            <include>checkback/Fixture.java</include>
            <include>checkback/Scenario.java</include>
          </includes>
          <!-- The roots would otherwise be compiled again as tests. -->
          <skip>true</skip>
        </configuration>
      </plugin>
      <plugin>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.6.1</version>
        <executions>
          <execution>
            <phase>prepare-package</phase>
            <goals>
              <goal>copy-dependencies</goal>
            </goals>
            <configuration>
              <includeScope>runtime</includeScope>
              <outputDirectory>${project.build.directory}/lib</outputDirectory>
            </configuration>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <artifactId>maven-jar-plugin</artifactId>
        <version>3.4.1</version>
        <configuration>
          <archive>
            <manifest>
              <mainClass>checkback.SpringScenarios</mainClass>
              <addClasspath>true</addClasspath>
              <classpathPrefix>lib/</classpathPrefix>
            </manifest>
          </archive>
        </configuration>
      </plugin>
    </plugins>
  </build>
</project>
